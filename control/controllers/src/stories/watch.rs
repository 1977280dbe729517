//! Turns stored objects into the watch events that a leader receives.

use std::sync::Arc;

use kontiki_informers::cache::WatchEvent;
use kontiki_informers::compact::compact;
use kontiki_informers::resource::{Key, Resource, Served};
use kontiki_informers::untyped::Untyped;
use kontiki_informers::watched::Watched;
use kontiki_informers::{with_caches, with_kinds};
use serde_json::Value;

macro_rules! define {
    ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
        /// ConfigMaps stand for the kinds of which only the metadata is cached.
        pub(super) static KINDS: &[Resource] = &[$($resource,)* Resource::CONFIG_MAP];

        pub(super) fn event(plural: &str, event: WatchEvent<Value>) -> Watched {
            $(if plural == $resource.plural {
                return Watched::$variant(map(event, |object| compact(object.decode().unwrap())));
            })*
            Watched::Other(Resource::CONFIG_MAP, map(event, |object| object.metadata.into()))
        }
    };
}
with_kinds!(define);

/// The result of discovery, and the empty lists of the watches with a field selector.
pub(super) fn first_events() -> Vec<Watched> {
    let served = KINDS.iter().map(|resource| Served {
        resource: resource.clone(),
        watchable: true,
        deletable: true,
    });
    let mut events = vec![Watched::Kinds(served.collect())];

    macro_rules! list_selected {
        ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
            $(if [Resource::CONFIG_MAP, Resource::SECRET].contains(&$resource) {
                events.push(Watched::$variant(WatchEvent::InitDone));
            })*
        };
    }
    with_caches!(list_selected);
    events
}

pub(super) fn without_effect() -> Watched {
    Watched::Measured(Key::default(), None)
}

fn map<K>(event: WatchEvent<Value>, convert: fn(Untyped) -> Arc<K>) -> WatchEvent<K> {
    let read = |object: Arc<Value>| convert(serde_json::from_str(&object.to_string()).unwrap());
    match event {
        WatchEvent::Apply(object) => WatchEvent::Apply(read(object)),
        WatchEvent::Delete(object) => WatchEvent::Delete(read(object)),
        WatchEvent::Init => WatchEvent::Init,
        WatchEvent::InitApply(object) => WatchEvent::InitApply(read(object)),
        WatchEvent::InitDone => WatchEvent::InitDone,
    }
}
