//! Log output: etcd's JSON or console format for the store (tools parse `level`, `ts`, `caller` and
//! `msg`), plain text elsewhere.
//!
//! The members of an object in the field `json` become fields of the line. This allows more fields,
//! and other types, than a tracing event supports.
//!
//! In every format, an event is one line without control characters, whatever its fields hold.

mod escaping;
mod outputs;
mod queue;
mod rotation;

use std::fmt;

use anyhow::Result;
use kontiki_store::config::logs::{LogFormat, LogLevel, LogOutput, LogSettings};
use kontiki_store::io::FATAL;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use self::escaping::{EscapedFields, one_line};
use self::queue::Queue;
pub use self::queue::flush;
pub use self::rotation::LogFile;

/// Default filter for libraries; `KONTIKI_LOG` overrides it. openraft logs every step at `info`.
/// It also logs a change of membership that meets a new leader as an error, which the store retries.
/// kube's client warns with the whole body of an answer that it cannot parse, which may be a list
/// of Secrets, and logs each failed request without its server or cause. h2 warns of each stray
/// frame, with which one connection without credentials could fill the log.
const QUIET_LIBRARIES: &str = "openraft=error,openraft::raft::api::management=off,h2=error,hyper=warn,rustls=warn,tower=warn,\
     kube=warn,kube_client::client=off";

const FATAL_LEVELS: [&str; 3] = ["dpanic", "panic", "fatal"];

/// Logs the last line of a process that must exit.
macro_rules! fatal {
    ($($arguments:tt)*) => { tracing::error!(target: kontiki_store::io::FATAL, $($arguments)*) };
}
pub(crate) use fatal;

/// `level` is `debug`, `info`, `warn` or `error`, or one of etcd's `dpanic`, `panic` and `fatal`,
/// which keep only fatal lines.
pub fn filter(level: &str) -> EnvFilter {
    let filter = match level {
        level if FATAL_LEVELS.contains(&level) => format!("off,{FATAL}=error"),
        level => format!("{level},{QUIET_LIBRARIES}"),
    };
    EnvFilter::try_from_env("KONTIKI_LOG").unwrap_or_else(|_| EnvFilter::new(filter))
}

/// Logs in etcd's format, as set by its flags.
pub fn etcd(settings: &LogSettings) -> Result<()> {
    let level = match settings.level {
        LogLevel::Debug => "debug",
        LogLevel::Info => "info",
        LogLevel::Warn => "warn",
        LogLevel::Error => "error",
        LogLevel::Fatal => "fatal",
    };

    let writer = Queue::of(outputs::Outputs::open(settings)?)?;
    let format = EtcdLine {
        format: settings.format,
    };
    tracing_subscriber::fmt()
        .with_env_filter(filter(level))
        .with_writer(writer)
        .event_format(format)
        .init();
    escaping::escape_panics();

    if settings.outputs.contains(&LogOutput::Journal) {
        tracing::info!(
            "--log-outputs=systemd/journal writes to standard error, which systemd collects"
        );
    }
    Ok(())
}

/// Logs JSON to standard error, for errors in the flags themselves. Does nothing if logging is set
/// up already.
pub fn etcd_default() {
    let format = EtcdLine {
        format: LogFormat::Json,
    };
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter("info"))
        .with_writer(std::io::stderr);
    let _ = log.event_format(format).try_init();
}

/// Logs plain text to standard error.
pub fn text(level: &str) -> Result<()> {
    // etcd's logger knows both names.
    let level = if level.eq_ignore_ascii_case("warning") {
        "warn"
    } else {
        level
    };

    // A filter would take any other word for the name of a module, and log nothing.
    let is_level = level.contains([',', '='])
        || level.parse::<LevelFilter>().is_ok()
        || FATAL_LEVELS.contains(&level);
    if !is_level {
        eprintln!(
            "kontiki: warning: --log-level {level:?} is not debug, info, warn or error: using info"
        );
    }
    let level = if is_level { level } else { "info" };

    let colour = std::io::IsTerminal::is_terminal(&std::io::stderr());
    let writer = Queue::of(std::io::stderr())?;
    let log = tracing_subscriber::fmt()
        .with_ansi(colour)
        .fmt_fields(EscapedFields);
    log.with_env_filter(filter(level))
        .with_writer(writer)
        .init();
    escaping::escape_panics();
    Ok(())
}

struct EtcdLine {
    format: LogFormat,
}

impl<S, N> FormatEvent<S, N> for EtcdLine
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        let mut line = Line::default();
        event.record(&mut line);
        writeln!(writer, "{}", line.text(self.format, &timestamp(), metadata))
    }
}

/// Message and fields of an event.
#[derive(Default)]
struct Line {
    message: String,
    fields: Map<String, Value>,
}

impl Line {
    fn text(self, format: LogFormat, timestamp: &str, metadata: &Metadata<'_>) -> String {
        let level = level_name(metadata);
        let file = metadata.file().map_or("?", |path| {
            path.rsplit_once("src/").map_or(path, |(_, rest)| rest)
        });
        let caller = format!("{file}:{}", metadata.line().unwrap_or(0));

        match format {
            LogFormat::Json => {
                let mut line = Map::new();
                for (name, value) in [
                    ("level", level),
                    ("ts", timestamp),
                    ("caller", &caller),
                    ("msg", &self.message),
                ] {
                    line.insert(name.to_owned(), value.into());
                }
                line.extend(self.fields);
                one_line(&Value::Object(line).to_string())
            }
            LogFormat::Console => {
                let mut text = format!(
                    "{timestamp}\t{level}\t{caller}\t{}",
                    one_line(&self.message)
                );
                if !self.fields.is_empty() {
                    text.push('\t');
                    text.push_str(&one_line(&Value::Object(self.fields).to_string()));
                }
                text
            }
        }
    }

    fn insert(&mut self, field: &Field, value: Value) {
        self.fields.insert(field.name().to_owned(), value);
    }

    fn text_field(&mut self, field: &Field, text: &str) {
        match field.name() {
            "message" => text.clone_into(&mut self.message),
            "json" => match serde_json::from_str(text) {
                Ok(Value::Object(members)) => self.fields.extend(members),
                _ => self.insert(field, text.into()),
            },
            _ => self.insert(field, text.into()),
        }
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.text_field(field, &format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.text_field(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.insert(field, value.into());
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.insert(field, value.into());
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.insert(field, value.into());
    }
}

fn level_name(metadata: &Metadata<'_>) -> &'static str {
    match *metadata.level() {
        Level::ERROR if metadata.target() == FATAL => "fatal",
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        Level::DEBUG | Level::TRACE => "debug",
    }
}

/// RFC 3339 in UTC with microseconds.
fn timestamp() -> String {
    k8s_openapi::jiff::Timestamp::now()
        .strftime("%Y-%m-%dT%H:%M:%S.%6fZ")
        .to_string()
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::sync::{Arc, Mutex};

    use super::*;

    #[derive(Clone, Default)]
    struct Memory(Arc<Mutex<Vec<u8>>>);

    impl Write for Memory {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    fn logged(format: LogFormat, log_events: impl FnOnce()) -> String {
        let memory = Memory::default();
        let writer = memory.clone();
        let log = tracing_subscriber::fmt()
            .with_writer(move || writer.clone())
            .event_format(EtcdLine { format });
        tracing::subscriber::with_default(log.finish(), log_events);
        String::from_utf8(memory.0.lock().unwrap().clone()).unwrap()
    }

    #[test]
    fn json_lines_start_with_etcds_fields() {
        let line = logged(LogFormat::Json, || {
            let fields = r#"{"cors":["*"],"snapshot-catchup-entries":1000}"#;
            tracing::info!(
                json = fields,
                "local-member-id" = "8e9e05c52164694d",
                count = 3_u64,
                ok = true,
                "starting"
            );
        });
        let value: Value = serde_json::from_str(&line).unwrap();
        let names: Vec<&String> = value.as_object().unwrap().keys().collect();
        assert_eq!(names[..4], ["level", "ts", "caller", "msg"]);
        assert_eq!(
            (&value["level"], &value["msg"]),
            (&"info".into(), &"starting".into())
        );
        assert!(
            value["caller"]
                .as_str()
                .unwrap()
                .starts_with("process/logging.rs:"),
            "{value}"
        );
        assert!(value["ts"].as_str().unwrap().ends_with('Z') && value["cors"][0] == "*");
        assert!(
            line.contains(r#""snapshot-catchup-entries":1000"#),
            "{line}"
        );
        assert_eq!((&value["count"], &value["ok"]), (&3.into(), &true.into()));
    }

    #[test]
    fn console_lines_are_separated_by_tabs() {
        let line = logged(LogFormat::Console, || tracing::warn!(a = 1, "beware"));
        let parts: Vec<&str> = line.trim_end().split('\t').collect();
        assert_eq!(
            (parts.len(), parts[1], parts[3], parts[4]),
            (5, "warn", "beware", r#"{"a":1}"#)
        );
    }

    #[test]
    fn only_fatal_lines_have_the_level_fatal() {
        let lines = logged(LogFormat::Json, || {
            fatal!(error = "no disk", "cannot start");
            tracing::error!("a mistake");
        });
        let levels: Vec<&str> = lines
            .lines()
            .map(|line| line.split('"').nth(3).unwrap())
            .collect();
        assert_eq!(levels, ["fatal", "error"]);
    }

    #[test]
    fn an_answer_that_the_client_cannot_parse_stays_out_of_the_log() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let stream = listener.accept().unwrap().0;
            let mut head = std::io::BufRead::lines(std::io::BufReader::new(&stream));
            head.find(|line| line.as_ref().unwrap().is_empty());
            (&stream)
                .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 8\r\n\r\na secret")
                .unwrap();
        });
        let memory = Memory::default();
        let writer = memory.clone();
        let log = tracing_subscriber::fmt()
            .with_env_filter(filter("debug"))
            .with_writer(move || writer.clone());
        let _logging = tracing::subscriber::set_default(log.finish());
        let error = kontiki_admin::net::current_thread()
            .unwrap()
            .block_on(async {
                let client =
                    kube::Client::try_from(kube::Config::new(url.parse().unwrap())).unwrap();
                client
                    .request::<Value>(http::Request::get("/").body(Vec::new()).unwrap())
                    .await
                    .unwrap_err()
            });
        assert!(matches!(error, kube::Error::SerdeError(_)), "{error}");
        server.join().unwrap();
        let logged = String::from_utf8(memory.0.lock().unwrap().clone()).unwrap();
        assert!(!logged.contains("a secret"), "{logged}");
    }

    #[test]
    fn an_event_is_one_plain_line_in_every_format() {
        const TEXT: &str = "a\x1b[2J\u{9b}\r\nFORGED";
        let log_event = || {
            let _span = tracing::info_span!("work", name = %TEXT).entered();
            tracing::warn!(shown = %TEXT, quoted = TEXT, "{TEXT}");
        };
        let memory = Memory::default();
        let writer = memory.clone();
        let log = tracing_subscriber::fmt()
            .with_ansi(false)
            .fmt_fields(EscapedFields);
        tracing::subscriber::with_default(
            log.with_writer(move || writer.clone()).finish(),
            log_event,
        );
        let text = String::from_utf8(memory.0.lock().unwrap().clone()).unwrap();
        let json = logged(LogFormat::Json, log_event);
        assert_eq!(serde_json::from_str::<Value>(&json).unwrap()["shown"], TEXT);
        for line in [
            text,
            json,
            logged(LogFormat::Console, log_event).replace('\t', " "),
        ] {
            assert!(
                kontiki_rules::text::is_plain(line.trim_end()) && line.contains(r"\nFORGED"),
                "{line:?}"
            );
        }
    }
}
