//! Messages from reading the configuration, kept until logging is set up.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    Info,
    Warn,
}

/// A log line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    pub level: Level,
    pub message: String,
    /// Name and value, in order.
    pub fields: Vec<(&'static str, String)>,
}

impl Notice {
    pub fn info(message: impl Into<String>, fields: &[(&'static str, &str)]) -> Self {
        Self::new(Level::Info, message, fields)
    }

    pub fn warn(message: impl Into<String>, fields: &[(&'static str, &str)]) -> Self {
        Self::new(Level::Warn, message, fields)
    }

    fn new(level: Level, message: impl Into<String>, fields: &[(&'static str, &str)]) -> Self {
        let fields = fields
            .iter()
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect();
        Self {
            level,
            message: message.into(),
            fields,
        }
    }
}
