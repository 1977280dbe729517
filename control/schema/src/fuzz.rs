//! The fuzz targets of this crate, which `tests/fuzz` runs.

use serde_json::{Value, json};

use crate::apply::{self, Writer};
use crate::structural::cel::{Budget, Place, Program};
use crate::structural::{Columns, cel};
use crate::table::Table;
use crate::types::TypeRef;
use crate::{Gvk, patch, protobuf, stored, strict};

/// A parser, which returns whether it accepts its input, and valid inputs to start from.
pub type Target = (fn(&[u8]) -> bool, fn() -> Vec<Vec<u8>>);

pub const CEL: Target = (cel, || {
    texts(&[
        "[1, 2].map(x, string(x + int(2u) + int(3.0))).join(',').split(',', 2)[0].substring(0, 1).charAt(0).matches('^[0-9]$')",
        "{'a': [b'\\x00']}.all(k, k in ['a']) ? optional.of(1).orValue(2) % 3 : -9223372036854775807 / 2",
        "(timestamp('2020-02-29T00:00:00Z') + duration('1h30m')).getDayOfWeek('Europe/Oslo') > 0",
        "quantity('1.5Gi').add(quantity('1e3')).isInteger() && cidr('10.0.0.0/8').containsIP(ip('10.1.1.1'))",
        "'%s %.2f %x'.format(['é', 1.5, 7]).replace('é', 'e', 1).indexOf('e', 0) + [3, 1].sum() + size('a'.findAll('.', 1))",
        "url('https://a.test:1/p?q=1').getPort() == '1' || semver('1.2.3').major() == 1 || sets.contains([1], [1])",
    ])
});
pub const STRICT: Target = (strict, || {
    let yaml = "kind: Pod\nmetadata: {name: &n p, labels: {a: *n}}\nspec:\n  containers:\n  - name: \"c\"\n    args: [!!str 1]\n";
    vec![pod().to_string().into(), yaml.into()]
});
pub const PROTOBUF: Target = (protobuf, || {
    protobuf::encode(&pod(), &pod_kind()).into_iter().collect()
});
pub const PATCH: Target = (patch, || {
    texts(&[
        r#"[{"op":"copy","from":"/spec/containers/0","path":"/spec/containers/-"},{"op":"remove","path":"/metadata/labels"}]"#,
        r#"{"metadata":{"$deleteFromPrimitiveList/finalizers":["a/b"]},"spec":{"$setElementOrder/containers":[{"name":"d"},{"name":"c"}],"containers":[{"name":"d"},{"name":"c","env":[{"name":"E","$patch":"delete"}]}],"volumes":[{"name":"v","$retainKeys":["name"]}]}}"#,
        &pod().to_string(),
    ])
});
pub const JSON_PATH: Target = (json_path, || {
    let paths = [
        r#".status.conditions[?(@.type=="Ready")].status"#,
        r".status.conditions[?(@.n >= -1.5)]['none','type']",
        ".status.conditions[?(@.ok!=false)].*",
        "$.status.conditions[?(@.n)]..n",
        r".status['a\.b'][-3:3:2,0]",
        r".status.a\.b..[-1]",
        r".status.a\.b[*]",
    ];
    let conditions = json!([{"type": "Synced", "ok": false}, {"type": "Ready", "status": "True", "n": 3, "ok": true}]);
    let object =
        json!({"status": {"conditions": conditions, "a.b": ["2020-02-29T00:00:00Z", 1.5, null]}});
    paths.map(|path| format!("{path}\n{object}").into()).into()
});
pub const STORED: Target = (stored, || {
    texts(&[concat!(
        r#"{"kind":"Pod","apiVersion":"v1","metadata":{"creationTimestamp":"2020-02-29T00:00:00Z","generation":1,"#,
        r#""labels":{"a":"b\"é"},"managedFields":[{"fieldsV1":{"f:spec":{".":[-1,null,true]}}}],"name":"p","uid":"u"},"#,
        r#""spec":{"containers":[{"args":["a\n"],"livenessProbe":{"tcpSocket":{"port":80}},"#,
        r#""resources":{"limits":{"cpu":"1m"}}}],"hostPID":false,"nodeName":"n","priority":1},"status":{}}"#,
    )])
});

fn texts(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

fn pod_kind() -> Gvk {
    Gvk::new("", "v1", "Pod")
}

fn pod() -> Value {
    let container = json!({
        "name": "c", "env": [{"name": "E", "value": "1"}], "ports": [{"containerPort": 80, "protocol": "TCP"}],
        "resources": {"limits": {"cpu": "100m"}}, "livenessProbe": {"httpGet": {"port": "web"}},
    });
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "p", "labels": {"a": "b"}, "finalizers": ["a/b"], "creationTimestamp": "2020-02-29T00:00:00Z"},
        "spec": {"containers": [container], "volumes": [{"name": "v", "emptyDir": {}}], "tolerations": [{"key": "k"}]},
    })
}

fn cel(data: &[u8]) -> bool {
    let Ok(compiled) = Program::compile(&String::from_utf8_lossy(data), &[], Place::Validation)
    else {
        return false;
    };
    let result = compiled.program.run(&[], &mut Budget::default());
    result.as_ref().map(cel::Value::to_json).is_ok()
}

fn strict(data: &[u8]) -> bool {
    let decoded = [
        strict::check(&pod_kind(), data),
        strict::check_yaml(&pod_kind(), data),
    ];
    for decoded in decoded.iter().flatten() {
        // Whatever is accepted is also served as protobuf.
        let _ = protobuf::encode(&decoded.value, &pod_kind());
    }
    decoded.iter().any(Result::is_ok)
}

fn protobuf(data: &[u8]) -> bool {
    protobuf::decode(data).is_ok_and(|(kind, mut object)| strict::prune(&kind, &mut object).is_ok())
}

/// The input as each of the four kinds of patch.
fn patch(data: &[u8]) -> bool {
    let kind = pod_kind();
    let mut live = pod();
    let type_ = TypeRef::of_kind(&kind).expect("Pod is built in");
    let writer = Writer {
        manager: "a",
        api_version: "v1",
        subresource: "",
        now: "2020-02-29T00:00:00Z",
        resets: &[],
    };
    apply::track_update(type_, None, &mut live, &writer);

    let writer = Writer {
        manager: "b",
        ..writer
    };
    let mut results = vec![patch::json(&live, data)];
    if let Ok(patch) = serde_json::from_slice::<Value>(data) {
        results.extend([
            patch::merge(&live, &patch),
            patch::strategic(&live, &patch, &kind),
        ]);
        results.extend(
            [false, true].map(|force| apply::apply(type_, Some(&live), &patch, &writer, force)),
        );
    }

    let mut accepted = false;
    for mut patched in results.into_iter().flatten() {
        if strict::prune(&kind, &mut patched).is_ok() {
            apply::track_update(type_, Some(&live), &mut patched, &writer);
            accepted = true;
        }
    }
    accepted
}

/// The first line as the path of a printer column of each type, and the rest as the object.
fn json_path(data: &[u8]) -> bool {
    let text = String::from_utf8_lossy(data);
    let (path, object) = text.split_once('\n').unwrap_or((&text, ""));
    let object = serde_json::from_str(object).unwrap_or_else(|_| pod());

    let types = ["string", "integer", "number", "boolean", "date"];
    let columns = types.map(|type_| json!({"name": "c", "type": type_, "jsonPath": path}));
    let columns = Columns::new(&json!({"additionalPrinterColumns": columns}));

    let cells = columns.cells(&object, str::to_owned);
    assert_eq!(
        cells.len(),
        columns.definitions().count(),
        "each column has a cell"
    );
    cells.iter().any(|cell| !cell.is_null())
}

/// The input as a stored pod, for the fast check and for the parser that decides otherwise.
fn stored(data: &[u8]) -> bool {
    let message = Table::get().named("core.v1.Pod").expect("Pod is built in");
    let checked = stored::parse(data)
        .filter(|object| stored::check_types(TypeRef::Message(message), object).is_ok());
    let Some(outline) = stored::outline(message, data, &["spec.nodeName", "status"]) else {
        return false;
    };

    let object = checked.expect("the fast check accepts only what the parser accepts");
    for pointer in [
        "/kind",
        "/metadata/name",
        "/metadata/labels",
        "/spec/nodeName",
        "/status",
    ] {
        assert_eq!(
            outline.head.pointer(pointer),
            object.pointer(pointer),
            "both read the same {pointer}"
        );
    }

    let (before, after) = data.split_at(outline.version_at);
    let served = stored::parse(&[before, br#","resourceVersion":"7""#, after].concat());
    assert!(
        served.is_some_and(|served| served["metadata"]["resourceVersion"] == "7"),
        "the version fits in"
    );
    true
}

#[test]
fn each_target_accepts_its_seeds_and_survives_their_prefixes() {
    for (run, seeds) in [CEL, STRICT, PROTOBUF, PATCH, JSON_PATH, STORED] {
        let refused = seeds()
            .into_iter()
            .filter(|seed| !run(seed))
            .map(|seed| seed.escape_ascii().to_string());
        assert_eq!(refused.collect::<Vec<_>>(), [""; 0]);
        for seed in seeds() {
            (0..seed.len())
                .step_by(1 + seed.len() / 200)
                .for_each(|length| _ = run(&seed[..length]));
        }
    }
}
