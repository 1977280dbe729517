//! What Kubernetes' library, evanphx/json-patch v4, accepts beyond RFC 6902.
//!
//! An absent value or member counts as null, and a negative index counts from the end of its list.
//! Programs rely on it: the CSI snapshotter, for one, "replaces" annotations that do not exist.

use json_patch::jsonptr::{PointerBuf, Token};
use json_patch::{AddOperation, PatchOperation};
use serde_json::Value;

pub(super) fn decode(patch: &[u8]) -> serde_json::Result<Vec<PatchOperation>> {
    let with_value = |mut op: Value| {
        if let Some(fields) = op.as_object_mut() {
            fields.entry("value").or_insert(Value::Null);
        }
        serde_json::from_value(op)
    };

    // Go writes a nil slice as `null`.
    let ops: Option<Vec<Value>> = serde_json::from_slice(patch)?;
    ops.into_iter().flatten().map(with_value).collect()
}

/// The standard operation with the same effect on `doc`; `None` if it succeeds without any.
pub(super) fn to_standard(doc: &Value, mut op: PatchOperation) -> Option<PatchOperation> {
    resolve_indexes(doc, &mut op);

    let add = |path, value| Some(PatchOperation::Add(AddOperation { path, value }));
    match op {
        PatchOperation::Replace(op) if is_absent(doc, &op.path) => add(op.path, op.value),
        PatchOperation::Copy(op) if is_absent(doc, &op.from) => add(op.path, Value::Null),
        PatchOperation::Test(op) if op.value.is_null() && is_absent(doc, &op.path) => None,
        op => Some(op),
    }
}

/// Whether `path` names a missing member of an object that exists.
fn is_absent(doc: &Value, path: &PointerBuf) -> bool {
    path.split_back().is_some_and(|(parent, name)| {
        let members = doc.pointer(parent.as_str()).and_then(Value::as_object);
        members.is_some_and(|members| !members.contains_key(&*name.decoded()))
    })
}

fn resolve_indexes(doc: &Value, op: &mut PatchOperation) {
    match op {
        PatchOperation::Add(op) => resolve(doc, &mut op.path, true),
        PatchOperation::Remove(op) => resolve(doc, &mut op.path, false),
        PatchOperation::Replace(op) => resolve(doc, &mut op.path, false),
        PatchOperation::Test(op) => resolve(doc, &mut op.path, false),
        PatchOperation::Copy(op) => {
            resolve(doc, &mut op.from, false);
            resolve(doc, &mut op.path, true);
        }
        PatchOperation::Move(op) => {
            let grows = op.from.parent() != op.path.parent();
            resolve(doc, &mut op.from, false);
            resolve(doc, &mut op.path, grows);
        }
    }
}

/// Replaces negative indexes. If the last list `grows`, they count from its new end. One that is out
/// of range stays, and fails the operation.
fn resolve(doc: &Value, path: &mut PointerBuf, grows: bool) {
    if !path.as_str().contains("/-") {
        return;
    }

    let mut resolved = PointerBuf::new();
    let mut parent = Some(doc);
    let mut tokens = path.tokens().peekable();
    while let Some(mut token) = tokens.next() {
        if let Some(Value::Array(items)) = parent
            && let Ok(offset @ ..0) = token.encoded().parse::<isize>()
            && let length = items.len() + usize::from(grows && tokens.peek().is_none())
            && let Some(index) = length.checked_add_signed(offset)
        {
            token = Token::from(index);
        }

        parent = parent.and_then(|parent| parent.pointer(&format!("/{}", token.encoded())));
        resolved.push_back(token);
    }
    *path = resolved;
}
