//! The HTML page of a report. It is self-contained, with inline SVG, and has no script.

use std::fmt::Write as _;

use super::baseline::Verdict;
use super::figures::Figure;
use super::{Comparison, NOT_OPTIMISED, Summary};
use crate::servers::Description;
use crate::units::FEW_SAMPLES_NOTE;

const STYLE: &str = "
body{font:15px/1.5 system-ui,sans-serif;max-width:72rem;margin:2rem auto;padding:0 1rem;color:#222;background:#fff}
section{border-top:1px solid #ddd;padding:.5rem 0 1.5rem;overflow-x:auto}h2{font-size:1.2rem}
code{font-size:.8rem;color:#555;overflow-wrap:anywhere}pre{white-space:pre-wrap}
dl{display:grid;grid-template-columns:max-content 1fr;gap:.1rem 1.2rem}dt{color:#555;font-weight:600}dd{margin:0}
table{border-collapse:collapse;margin:.5rem 0}td,th{padding:.15rem .7rem;text-align:right;white-space:nowrap}
td{vertical-align:top}td small{display:block;line-height:1}
th{color:#555;font-weight:600}td:first-child,th:first-child,td.words{text-align:left}
.better{color:#17713a}.failed pre.better{color:inherit}.worse{color:#b3261e}.warning{color:#8a5300}.not-shown,.note{color:#666}
svg{max-width:100%;height:auto}svg text{font-size:11px;fill:#555}.grid{stroke:#e5e5e5}
";

pub(crate) fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}

/// Returns a section. The `content` is HTML, and so is not escaped.
pub(crate) fn section(title: &str, content: &str) -> String {
    format!(
        "<section><h2>{}</h2>\n{content}</section>\n",
        escaped(title)
    )
}

pub(crate) fn paragraph(class: &str, text: &str) -> String {
    format!("<p class=\"{class}\">{}</p>\n", escaped(text))
}

pub(super) fn html(summary: &Summary, sections: &str) -> String {
    let title = match &*summary.origin.benchmark {
        "store" => "kontiki bench".to_owned(),
        subcommand => format!("kontiki bench {subcommand}"),
    };
    // A section that has passed is not green if another section, or a threshold, has failed the
    // run.
    let outcome = if summary.passed { "passed" } else { "failed" };
    let mut page = format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width\"><title>{title}</title>\
         <style>{STYLE}</style></head><body class=\"{outcome}\"><h1>{title}</h1>\n"
    );

    if !summary.origin.optimised {
        page += &paragraph("warning", &format!("Warning: {NOT_OPTIMISED}"));
    }
    for failure in summary.failures {
        page += &paragraph("worse", &format!("Failed: {failure}"));
    }
    for warning in &summary.warnings {
        page += &paragraph("warning", &format!("Warning: {warning}"));
    }

    // A test is read for its verdict, and a benchmark for its figures.
    let is_test = matches!(&*summary.origin.benchmark, "failover" | "verify");
    if is_test {
        page += sections;
    }
    page += &origin(summary);

    if !summary.thresholds.is_empty() {
        page += &section("Thresholds", &thresholds(summary));
    }
    page += &summary.findings;
    if let Some(baseline) = &summary.baseline {
        page += &section("Baseline", &changes(baseline));
    }
    page += &section("Figures", &figures(summary.figures));
    if !is_test {
        page += sections;
    }
    page + "</body></html>\n"
}

fn origin(summary: &Summary) -> String {
    let origin = summary.origin;
    let mut html = term("Command", &code(&origin.command));
    html += &term("Started", &escaped(&origin.started));
    html += &term("Client", &escaped(&origin.headline()));
    html.extend(summary.servers.iter().map(server));
    format!("<dl>{html}</dl>\n")
}

/// Returns an entry of a description list. The `description` is HTML.
fn term(name: &str, description: &str) -> String {
    format!("<dt>{}</dt><dd>{description}</dd>", escaped(name))
}

fn server(server: &Description) -> String {
    let mut html = escaped(&server.to_string());
    if let Some(layout) = server.layout {
        let _ = write!(html, "; {layout}");
    }
    if let Some(fault) = server.only_for {
        let _ = write!(html, ", for {fault}");
    }
    if let Some(command) = &server.command {
        let _ = write!(html, "<br>{}", code(command));
    }
    term(&format!("Server {}", server.name), &html)
}

fn code(text: &str) -> String {
    format!("<code>{}</code>", escaped(text))
}

fn thresholds(summary: &Summary) -> String {
    let mut html = String::new();
    for check in &summary.thresholds {
        let (class, verdict) = if check.passed {
            ("better", "Kept")
        } else {
            ("worse", "Missed")
        };
        html += &paragraph(class, &format!("{verdict} {check}"));
    }
    html
}

fn changes(baseline: &Comparison) -> String {
    let mut html = paragraph(
        "note",
        &format!(
            "{}, {}",
            baseline.origin.headline(),
            baseline.origin.started
        ),
    );
    for note in &baseline.notes {
        html += &paragraph("warning", note);
    }

    html += "<table><tr><th></th><th>before</th><th>now</th><th>change</th><th></th></tr>";
    for change in &baseline.changes {
        let class = match change.verdict {
            Verdict::Better => "better",
            Verdict::Worse => "worse",
            Verdict::WithinNoise
            | Verdict::TooNoisy
            | Verdict::TooFewSamples
            | Verdict::NoiseUnknown => "not-shown",
        };
        let [name, before, now, percent, verdict] = change.cells().map(|cell| escaped(&cell));
        let _ = writeln!(
            html,
            "<tr class=\"{class}\"><td>{name}</td><td>{before}</td><td>{now}</td><td>{percent}</td>\
             <td class=\"words\">{verdict}</td></tr>"
        );
    }
    html + "</table>\n"
}

/// Gives each subject of each server a row. Rows with the same measures share a table.
fn figures(all: &[Figure]) -> String {
    let has_two_servers = all.iter().any(|figure| figure.server != all[0].server);
    let rows: Vec<&[Figure]> = all
        .chunk_by(|one, next| one.subject() == next.subject() && one.server == next.server)
        .collect();

    let mut html = String::new();
    for table in rows.chunk_by(|one, next| measures(one).eq(measures(next))) {
        html += "<table><tr><th></th>";
        html.extend(measures(table[0]).map(|measure| format!("<th>{}</th>", escaped(measure))));
        html += "</tr>\n";

        for row in table {
            let server = if has_two_servers { &*row[0].server } else { "" };
            let _ = write!(
                html,
                "<tr><td>{} <span class=\"note\">{}</span></td>",
                escaped(row[0].subject()),
                escaped(server)
            );
            html.extend(row.iter().map(cell));
            html += "</tr>\n";
        }
        html += "</table>\n";
    }

    if all.iter().any(|figure| figure.too_few_samples) {
        html += &paragraph("note", FEW_SAMPLES_NOTE);
    }
    html + &paragraph(
        "note",
        "Medians of the runs. A threshold names a figure as ROW/COLUMN.",
    )
}

fn cell(figure: &Figure) -> String {
    let noise = if figure.value == 0.0 {
        String::new()
    } else {
        figure.noise_text()
    };
    format!(
        "<td>{} <small class=\"note\">{noise}</small></td>",
        escaped(&figure.marked_text())
    )
}

fn measures(row: &[Figure]) -> impl Iterator<Item = &str> {
    row.iter().map(Figure::measure)
}
