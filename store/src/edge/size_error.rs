//! Translates tonic's refusal of a message above the size limit into grpc-go's, which clients know.

use tonic::Status;

/// `None` for any other status.
pub(super) fn size_error(status: &Status) -> Option<Status> {
    let sizes = status
        .message()
        .strip_prefix("Error, decoded message length too large: found ")?;

    let mut sizes = sizes
        .split(|c: char| !c.is_ascii_digit())
        .filter(|number| !number.is_empty());
    let (size, limit) = (sizes.next()?, sizes.next()?);
    Some(Status::resource_exhausted(format!(
        "grpc: received message larger than max ({size} vs. {limit})"
    )))
}
