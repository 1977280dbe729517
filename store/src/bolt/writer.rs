//! Writes a bbolt file sequentially from sorted keys, with a few pages of memory.
//!
//! The tree is built bottom-up: a full leaf is written at once and adds its first key to the branch
//! above, which is written when it is full, and so on. Only the two meta pages at the front depend
//! on the end of the file. Therefore it is generated twice, with the same input: first into a sink,
//! to determine the [`Layout`], and then for real. Into a file, one pass does.
//!
//! bbolt can continue to modify the file: branches never have a single child (its rebalancing
//! relies on that), small buckets are inline, and there are no free pages.

use std::fs::File;
use std::io::{self, BufWriter, Seek as _, SeekFrom, Write};

use super::format::{
    BRANCH, BUCKET, BUCKET_HEADER, ELEMENT, FREELIST, LEAF, META, Meta, PAGE_HEADER, PAGE_SIZE,
    PageHeader,
};

const FREELIST_PAGE: u64 = 2;
const FIRST_PAGE: u64 = 3;
/// Buckets up to this size are stored inline in their parent, as in bbolt.
const INLINE_MAX: usize = PAGE_SIZE / 4;
/// Children that a branch keeps when it writes a page, so that its last page has at least two.
const KEPT_BACK: usize = 2;

/// The file's layout, as needed for its meta pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    root: u64,
    pages: u64,
}

impl Layout {
    /// Bytes of the file.
    pub fn size(&self) -> u64 {
        self.pages * PAGE_SIZE as u64
    }
}

pub struct Writer<W> {
    pages: Pages<W>,
    /// The root bucket and the open ones nested in it.
    open: Vec<OpenBucket>,
    expected: Option<Layout>,
}

struct OpenBucket {
    name: Vec<u8>,
    tree: Tree,
}

struct Pages<W> {
    sink: W,
    next: u64,
}

/// The unfinished tree of a bucket.
#[derive(Default)]
struct Tree {
    leaf: Node,
    /// The branches by level, lowest first.
    branches: Vec<Branch>,
    last_key: Option<Vec<u8>>,
    holds_buckets: bool,
}

#[derive(Default)]
struct Branch {
    node: Node,
    /// Whether a page of this level has been written.
    written: bool,
}

/// An unfinished page.
#[derive(Default)]
struct Node {
    items: Vec<Item>,
    /// Keys, each followed by its value.
    data: Vec<u8>,
}

struct Item {
    key_length: usize,
    value_length: usize,
    /// The flags of a leaf element.
    flags: u32,
    /// The child of a branch element.
    child: u64,
}

impl<W: Write> Writer<W> {
    /// Starts the first pass, which determines the layout. Its output is not a valid file; write it
    /// to [`io::sink`].
    pub fn measuring(sink: W) -> Self {
        Self::start(sink, None)
    }

    /// Starts the second pass, with the layout from the first.
    ///
    /// # Errors
    /// When the sink fails.
    pub fn writing(mut sink: W, layout: Layout) -> io::Result<Self> {
        for page in 0..2 {
            // The first is the newer one, as in bbolt's own snapshots.
            let meta = Meta {
                page_size: PAGE_SIZE as u32,
                root: layout.root,
                freelist: FREELIST_PAGE,
                pages: layout.pages,
                transaction: 2 - page,
            };
            let header = PageHeader {
                id: page,
                flags: META,
                count: 0,
                overflow: 0,
            };
            write_page(&mut sink, header, &[&meta.encode()])?;
        }

        write_page(
            &mut sink,
            PageHeader {
                id: FREELIST_PAGE,
                flags: FREELIST,
                count: 0,
                overflow: 0,
            },
            &[],
        )?;
        Ok(Self::start(sink, Some(layout)))
    }

    fn start(sink: W, expected: Option<Layout>) -> Self {
        let root = OpenBucket {
            name: Vec::new(),
            tree: Tree::default(),
        };
        Self {
            pages: Pages {
                sink,
                next: FIRST_PAGE,
            },
            open: vec![root],
            expected,
        }
    }

    /// Opens a bucket inside the current one.
    pub fn begin_bucket(&mut self, name: &[u8]) {
        self.open.push(OpenBucket {
            name: name.to_vec(),
            tree: Tree::default(),
        });
    }

    /// Adds a key to the current bucket. Keys must be in ascending order.
    ///
    /// # Errors
    /// When the sink fails.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let bucket = self.open.last_mut().expect("the root bucket stays open");
        bucket.tree.put(&mut self.pages, 0, key, value)
    }

    /// Closes the current bucket.
    ///
    /// # Errors
    /// When the sink fails.
    pub fn end_bucket(&mut self) -> io::Result<()> {
        let OpenBucket { name, tree } = self.open.pop().expect("the root bucket stays open");
        let value = match tree.inline() {
            Some(value) => value,
            None => {
                let mut value = tree.finish(&mut self.pages)?.to_le_bytes().to_vec();
                value.resize(BUCKET_HEADER, 0);
                value
            }
        };

        let parent = self.open.last_mut().expect("every bucket has a parent");
        parent.tree.holds_buckets = true;
        parent.tree.put(&mut self.pages, BUCKET, &name, &value)
    }

    /// Completes the file.
    ///
    /// # Errors
    /// When the sink fails.
    ///
    /// # Panics
    /// When the second pass produces another layout than the first.
    pub fn finish(mut self) -> io::Result<(Layout, W)> {
        let root = self.open.pop().expect("the root bucket stays open").tree;
        assert!(self.open.is_empty(), "every bucket must be closed");

        let root = root.finish(&mut self.pages)?;
        let layout = Layout {
            root,
            pages: self.pages.next,
        };
        assert!(
            self.expected.is_none_or(|expected| expected == layout),
            "both passes must write the same keys"
        );
        Ok((layout, self.pages.sink))
    }
}

impl<'a> Writer<BufWriter<&'a File>> {
    /// Starts a single pass, which leaves room for the pages at the front.
    pub(super) fn seeking(mut file: &'a File) -> io::Result<Self> {
        file.seek(SeekFrom::Start(FIRST_PAGE * PAGE_SIZE as u64))?;
        Ok(Self::start(BufWriter::new(file), None))
    }

    /// Completes that pass, and writes those pages.
    pub(super) fn finish_file(self) -> io::Result<Layout> {
        let (layout, mut sink) = self.finish()?;
        sink.rewind()?;
        Self::writing(sink, layout)?.pages.sink.flush()?;
        Ok(layout)
    }
}

impl Tree {
    fn put<W: Write>(
        &mut self,
        pages: &mut Pages<W>,
        flags: u32,
        key: &[u8],
        value: &[u8],
    ) -> io::Result<()> {
        assert!(
            self.last_key.as_deref().is_none_or(|last| last < key),
            "keys must be written in order"
        );

        let last = self.last_key.get_or_insert_default();
        last.clear();
        last.extend_from_slice(key);

        let size = self.leaf.size() + ELEMENT + key.len() + value.len();
        // A pair that is larger than a page gets a leaf of its own, with overflow pages.
        if size > PAGE_SIZE && !self.leaf.items.is_empty() {
            self.write_leaf(pages)?;
        }
        self.leaf.push(key, value, flags, 0);
        Ok(())
    }

    fn write_leaf<W: Write>(&mut self, pages: &mut Pages<W>) -> io::Result<()> {
        let count = self.leaf.items.len();
        let (key, page) = self.leaf.write(pages, LEAF, count)?;
        self.add_child(pages, 0, &key, page)
    }

    fn add_child<W: Write>(
        &mut self,
        pages: &mut Pages<W>,
        level: usize,
        key: &[u8],
        page: u64,
    ) -> io::Result<()> {
        if level == self.branches.len() {
            self.branches.push(Branch::default());
        }
        let branch = &mut self.branches[level];
        branch.node.push(key, &[], 0, page);

        let count = branch.node.items.len();
        if branch.node.size() > PAGE_SIZE && count >= 2 * KEPT_BACK {
            branch.written = true;
            let (key, page) = branch.node.write(pages, BRANCH, count - KEPT_BACK)?;
            self.add_child(pages, level + 1, &key, page)?;
        }
        Ok(())
    }

    /// The bucket as an inline value, if it is small enough.
    fn inline(&self) -> Option<Vec<u8>> {
        let fits =
            self.branches.is_empty() && !self.holds_buckets && self.leaf.size() <= INLINE_MAX;
        fits.then(|| {
            let count = self.leaf.items.len();
            let header = PageHeader {
                id: 0,
                flags: LEAF,
                count: count as u16,
                overflow: 0,
            };
            [
                &[0; BUCKET_HEADER],
                &header.encode()[..],
                &self.leaf.elements(LEAF, count),
                &self.leaf.data,
            ]
            .concat()
        })
    }

    /// Writes the remaining pages and returns the root's page number.
    fn finish<W: Write>(mut self, pages: &mut Pages<W>) -> io::Result<u64> {
        if self.branches.is_empty() {
            let count = self.leaf.items.len();
            return Ok(self.leaf.write(pages, LEAF, count)?.1);
        }

        self.write_leaf(pages)?;
        let mut level = 0;
        loop {
            let branch = &mut self.branches[level];
            // A branch must not have a single child, so that child becomes the root.
            if !branch.written && branch.node.items.len() == 1 {
                return Ok(branch.node.items[0].child);
            }

            let count = branch.node.items.len();
            let (key, page) = branch.node.write(pages, BRANCH, count)?;
            level += 1;
            if level == self.branches.len() {
                return Ok(page);
            }
            self.add_child(pages, level, &key, page)?;
        }
    }
}

impl Node {
    fn size(&self) -> usize {
        PAGE_HEADER + self.items.len() * ELEMENT + self.data.len()
    }

    fn push(&mut self, key: &[u8], value: &[u8], flags: u32, child: u64) {
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
        self.items.push(Item {
            key_length: key.len(),
            value_length: value.len(),
            flags,
            child,
        });
    }

    /// The elements of the first `count` items.
    fn elements(&self, kind: u16, count: usize) -> Vec<u8> {
        let mut elements = Vec::with_capacity(count * ELEMENT);
        let mut at = 0;
        for (index, item) in self.items[..count].iter().enumerate() {
            let Item {
                key_length,
                value_length,
                flags,
                child,
            } = *item;
            // Relative to this element: past the remaining elements and the earlier items' data.
            let position = ((count - index) * ELEMENT + at) as u32;
            let key = key_length as u32;
            let value = value_length as u32;
            if kind == LEAF {
                [flags, position, key, value]
                    .iter()
                    .for_each(|word| elements.extend_from_slice(&word.to_le_bytes()));
            } else {
                [position, key]
                    .iter()
                    .for_each(|word| elements.extend_from_slice(&word.to_le_bytes()));
                elements.extend_from_slice(&child.to_le_bytes());
            }
            at += key_length + value_length;
        }
        elements
    }

    /// Writes and removes the first `count` items as a page; returns its first key and number.
    fn write<W: Write>(
        &mut self,
        pages: &mut Pages<W>,
        kind: u16,
        count: usize,
    ) -> io::Result<(Vec<u8>, u64)> {
        let key = self
            .items
            .first()
            .map_or_else(Vec::new, |first| self.data[..first.key_length].to_vec());
        let length: usize = self.items[..count]
            .iter()
            .map(|item| item.key_length + item.value_length)
            .sum();

        let elements = self.elements(kind, count);
        // A page that is too large takes the following page numbers too.
        let overflow = (PAGE_HEADER + elements.len() + length).div_ceil(PAGE_SIZE) - 1;
        let header = PageHeader {
            id: pages.next,
            flags: kind,
            count: count as u16,
            overflow: overflow as u32,
        };
        write_page(&mut pages.sink, header, &[&elements, &self.data[..length]])?;
        pages.next += 1 + overflow as u64;

        self.items.drain(..count);
        self.data.drain(..length);
        Ok((key, header.id))
    }
}

/// Writes the header and the parts, padded to full pages.
fn write_page<W: Write>(sink: &mut W, header: PageHeader, parts: &[&[u8]]) -> io::Result<()> {
    const ZEROS: [u8; PAGE_SIZE] = [0; PAGE_SIZE];
    sink.write_all(&header.encode())?;
    let mut written = PAGE_HEADER;
    for part in parts {
        sink.write_all(part)?;
        written += part.len();
    }

    let size = (1 + header.overflow as usize) * PAGE_SIZE;
    sink.write_all(&ZEROS[..size - written])
}
