//! Reads bbolt files of any size page by page, holding at most one path from the root to a leaf in
//! memory.
//!
//! The file is untrusted: every length is checked before use, keys must ascend, and a walk is
//! limited to the number of pages in the file. A corrupt file therefore causes an error with a page
//! number, never a panic or an endless loop.

use std::io;
use std::os::unix::fs::FileExt;

use bytes::Bytes;

use super::BoltError;
use super::format::{
    self, BRANCH, BUCKET, BUCKET_HEADER, ELEMENT, LEAF, META_BYTES, Meta, PAGE_HEADER, PageHeader,
};
use crate::engine::Step;
use crate::limits::{BOLT_DEPTH_MAX, BOLT_PAGE_BYTES_MAX};

/// Random access to a file's bytes.
pub trait Source {
    /// # Errors
    /// When an I/O error occurs.
    fn size(&self) -> io::Result<u64>;
    /// Fills `buffer` from `offset`, or fails.
    ///
    /// # Errors
    /// When an I/O error occurs or the file is too short.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
}

impl Source for std::fs::File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(buffer, offset)
    }
}

impl Source for [u8] {
    fn size(&self) -> io::Result<u64> {
        Ok(self.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let start = usize::try_from(offset).map_err(|_| io::ErrorKind::UnexpectedEof)?;
        let end = start
            .checked_add(buffer.len())
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        buffer.copy_from_slice(self.get(start..end).ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}

/// An open bbolt file.
pub struct Db<'a, S: ?Sized> {
    source: &'a S,
    meta: Meta,
}

/// A handle to a bucket.
#[derive(Clone, Debug)]
pub struct Bucket(Root);

#[derive(Clone, Debug)]
enum Root {
    Page(u64),
    Inline { parent: u64, page: Bytes },
}

/// The value of a key.
#[derive(Debug)]
pub enum Value<'a> {
    Plain(&'a [u8]),
    Bucket(Bucket),
}

/// Called by a walk with each key and value.
pub type Visit<'a, E> = dyn FnMut(&[u8], Value<'_>) -> Result<Step, E> + 'a;

/// A leaf or branch page, including its overflow pages.
struct Page {
    id: u64,
    leaf: bool,
    count: usize,
    bytes: Bytes,
}

impl<'a, S: Source + ?Sized> Db<'a, S> {
    /// Opens a file at its newest valid meta page.
    ///
    /// # Errors
    /// When there is no valid meta page, or when the file is truncated.
    pub fn open(source: &'a S) -> Result<Self, BoltError> {
        let size = source.size()?;
        let meta = newest_meta(source, size)?;
        let promised = meta.pages.checked_mul(u64::from(meta.page_size));
        if promised.is_none_or(|bytes| bytes > size) {
            return Err(BoltError::Invalid(format!(
                "truncated: {size} bytes instead of {} pages of {} bytes",
                meta.pages, meta.page_size
            )));
        }
        Ok(Self { source, meta })
    }

    /// The size of the database, excluding data appended to the file.
    pub fn size(&self) -> u64 {
        self.meta.pages * u64::from(self.meta.page_size)
    }

    /// The top-level bucket, which contains all others.
    pub fn root(&self) -> Bucket {
        Bucket(Root::Page(self.meta.root))
    }

    /// The bucket called `name` inside `parent`.
    ///
    /// # Errors
    /// When the file is damaged.
    pub fn bucket(&self, parent: &Bucket, name: &[u8]) -> Result<Option<Bucket>, BoltError> {
        let mut found = None;
        self.walk(parent, &mut |key, value| match value {
            Value::Bucket(bucket) if key == name => {
                found = Some(bucket);
                Ok(Step::Stop)
            }
            _ if key > name => Ok(Step::Stop),
            _ => Ok::<_, BoltError>(Step::Next),
        })?;
        Ok(found)
    }

    /// Visits the keys of a bucket in order until `visit` returns [`Step::Stop`]. Nested buckets
    /// are passed to `visit`, not entered.
    ///
    /// # Errors
    /// When the file is damaged, or when `visit` fails.
    pub fn walk<E: From<BoltError>>(
        &self,
        bucket: &Bucket,
        visit: &mut Visit<'_, E>,
    ) -> Result<(), E> {
        let first = match &bucket.0 {
            Root::Page(id) => self.page(*id)?,
            Root::Inline { parent, page } => Page::inline(*parent, page.clone())?,
        };

        let mut pages_left = self.meta.pages;
        let mut last: Option<Vec<u8>> = None;
        // Each page from the root down, with the index of its next element.
        let mut path = vec![(first, 0)];
        while let Some((page, next)) = path.last_mut() {
            if *next == page.count {
                path.pop();
                continue;
            }

            let index = *next;
            *next += 1;
            if page.leaf {
                let (key, value) = page.leaf_element(index)?;
                ascends(page.id, &mut last, key)?;
                if visit(key, value)? == Step::Stop {
                    return Ok(());
                }
                continue;
            }

            let child = page.branch_element(index)?;
            let page = page.id;
            pages_left = pages_left
                .checked_sub(1)
                .ok_or_else(|| damaged(page, "the pages form a cycle"))?;
            if path.len() >= BOLT_DEPTH_MAX {
                return Err(damaged(
                    page,
                    format!("the tree is deeper than {BOLT_DEPTH_MAX} pages"),
                )
                .into());
            }
            path.push((self.page(child)?, 0));
        }
        Ok(())
    }

    fn page(&self, id: u64) -> Result<Page, BoltError> {
        let page_size = u64::from(self.meta.page_size);
        // Pages 0 and 1 are the meta pages.
        if id < 2 || id >= self.meta.pages {
            return Err(damaged(
                id,
                format!(
                    "referenced, but the file has only {} pages",
                    self.meta.pages
                ),
            ));
        }

        let mut bytes = vec![0; self.meta.page_size as usize];
        self.source.read_at(&mut bytes, id * page_size)?;
        let header = PageHeader::decode(&bytes).expect("a page is longer than its header");
        if header.id != id {
            return Err(damaged(id, format!("its header says page {}", header.id)));
        }

        let pages = u64::from(header.overflow) + 1;
        let total = pages * page_size;
        if pages > self.meta.pages - id || total > BOLT_PAGE_BYTES_MAX {
            return Err(damaged(id, format!("invalid length of {total} bytes")));
        }

        // The length was checked against the file, so a corrupt header cannot cause a huge
        // allocation.
        bytes.resize(total as usize, 0);
        if header.overflow > 0 {
            self.source
                .read_at(&mut bytes[page_size as usize..], (id + 1) * page_size)?;
        }
        Page::new(id, header, bytes.into())
    }
}

/// The newer valid one of the two meta pages.
fn newest_meta<S: Source + ?Sized>(source: &S, size: u64) -> Result<Meta, BoltError> {
    let at = |page_offset: u64| -> Result<Meta, BoltError> {
        let offset = page_offset + PAGE_HEADER as u64;
        if offset + META_BYTES as u64 > size {
            return Err(BoltError::Invalid(format!("only {size} bytes long")));
        }
        let mut bytes = [0; META_BYTES];
        source.read_at(&mut bytes, offset)?;
        Meta::decode(&bytes)
    };

    let error = match at(0) {
        Ok(first) => {
            let second = at(u64::from(first.page_size))
                .ok()
                .filter(|second| second.page_size == first.page_size);
            return Ok(second
                .filter(|second| second.transaction > first.transaction)
                .unwrap_or(first));
        }
        Err(error) => error,
    };

    // The position of the second depends on the page size, which is unknown without the first, so
    // try all sizes.
    let second = (9..=24).find_map(|power| {
        at(1 << power)
            .ok()
            .filter(|meta| u64::from(meta.page_size) == 1 << power)
    });
    second.ok_or(error)
}

impl Page {
    fn new(id: u64, header: PageHeader, bytes: Bytes) -> Result<Self, BoltError> {
        let leaf = match header.flags {
            LEAF => true,
            BRANCH => false,
            other => {
                return Err(damaged(
                    id,
                    format!("neither a leaf nor a branch, but of type {other:#x}"),
                ));
            }
        };

        let count = usize::from(header.count);
        if PAGE_HEADER + count * ELEMENT > bytes.len() {
            return Err(damaged(
                id,
                format!("{count} elements do not fit into the page"),
            ));
        }
        Ok(Self {
            id,
            leaf,
            count,
            bytes,
        })
    }

    fn inline(parent: u64, bytes: Bytes) -> Result<Self, BoltError> {
        let header =
            PageHeader::decode(&bytes).ok_or_else(|| damaged(parent, "truncated inline bucket"))?;
        if header.flags != LEAF {
            return Err(damaged(parent, "an inline bucket that is not a leaf"));
        }
        Self::new(parent, header, bytes)
    }

    fn element(&self, index: usize) -> [u32; 4] {
        let at = PAGE_HEADER + index * ELEMENT;
        let word = |n: usize| {
            format::u32_at(&self.bytes, at + 4 * n).expect("checked when the page was read")
        };
        [word(0), word(1), word(2), word(3)]
    }

    /// The range of `length` bytes at `position`, relative to element `index`.
    fn range(
        &self,
        index: usize,
        position: u64,
        length: u64,
    ) -> Result<std::ops::Range<usize>, BoltError> {
        let start = (PAGE_HEADER + index * ELEMENT) as u64 + position;
        let end = start + length;
        let outside = || {
            damaged(
                self.id,
                format!("element {index} points outside of the page"),
            )
        };
        if end <= self.bytes.len() as u64 {
            Ok(start as usize..end as usize)
        } else {
            Err(outside())
        }
    }

    fn leaf_element(&self, index: usize) -> Result<(&[u8], Value<'_>), BoltError> {
        let [flags, position, key_length, value_length] = self.element(index);
        let position = u64::from(position);
        let key_length = u64::from(key_length);
        let key = self.range(index, position, key_length)?;
        let value = self.range(index, position + key_length, u64::from(value_length))?;
        let key = &self.bytes[key];
        if flags & BUCKET == 0 {
            return Ok((key, Value::Plain(&self.bytes[value])));
        }

        let bytes = self.bytes.slice(value);
        let root = bytes
            .get(..BUCKET_HEADER)
            .and_then(|header| format::u64_at(header, 0));
        let root = match root.ok_or_else(|| damaged(self.id, "bucket without a header"))? {
            0 => Root::Inline {
                parent: self.id,
                page: bytes.slice(BUCKET_HEADER..),
            },
            page => Root::Page(page),
        };
        Ok((key, Value::Bucket(Bucket(root))))
    }

    fn branch_element(&self, index: usize) -> Result<u64, BoltError> {
        let [_, _, low, high] = self.element(index);
        let child = u64::from(high) << 32 | u64::from(low);
        if child == self.id {
            Err(damaged(self.id, "a branch that points to itself"))
        } else {
            Ok(child)
        }
    }
}

fn ascends(page: u64, last: &mut Option<Vec<u8>>, key: &[u8]) -> Result<(), BoltError> {
    match last {
        Some(last) if &last[..] >= key => return Err(damaged(page, "keys out of order")),
        Some(last) => {
            last.clear();
            last.extend_from_slice(key);
        }
        None => *last = Some(key.to_vec()),
    }
    Ok(())
}

fn damaged(page: u64, what: impl Into<String>) -> BoltError {
    BoltError::Damaged {
        page,
        what: what.into(),
    }
}
