//! The objects of a list, which need not all be in memory.

use std::collections::VecDeque;
use std::sync::Arc;

use kontiki_schema::status::ApiError;

use super::scan::Span;
use crate::apiserver::watch_cache::Entry;

/// Yields objects in key order. A clone costs a pointer per object, and yields the same ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Items {
    parts: VecDeque<Part>,
    size: usize,
}

#[derive(Clone, Debug)]
enum Part {
    Loaded(VecDeque<Arc<Entry>>),
    Stored(Arc<Span>),
}

impl From<Vec<Arc<Entry>>> for Items {
    fn from(entries: Vec<Arc<Entry>>) -> Self {
        let mut items = Self::default();
        items.push(entries);
        items
    }
}

impl Items {
    pub(super) fn push(&mut self, entries: Vec<Arc<Entry>>) {
        self.size += entries.iter().map(|entry| entry.json.len()).sum::<usize>();
        if !entries.is_empty() {
            self.parts.push_back(Part::Loaded(entries.into()));
        }
    }

    /// `size` is that of the span's objects.
    pub(super) fn push_span(&mut self, span: Span, size: usize) {
        self.size += size;
        self.parts.push_back(Part::Stored(Arc::new(span)));
    }

    /// Whether the list has no objects, including those that have been taken.
    pub(crate) fn is_empty(&self) -> bool {
        self.size == 0
    }

    /// The size of all objects as JSON, including those that have been taken.
    pub(crate) fn size(&self) -> usize {
        self.size
    }

    /// Takes the next object.
    ///
    /// # Errors
    /// If the store no longer yields it. The list is then incomplete.
    pub(crate) async fn next(&mut self) -> Result<Option<Arc<Entry>>, ApiError> {
        while let Some(part) = self.parts.front_mut() {
            match part {
                Part::Stored(span) => {
                    let entries = Box::pin(span.read()).await?;
                    *part = Part::Loaded(entries.into());
                }
                Part::Loaded(entries) => {
                    if let Some(entry) = entries.pop_front() {
                        return Ok(Some(entry));
                    }
                    self.parts.pop_front();
                }
            }
        }
        Ok(None)
    }
}
