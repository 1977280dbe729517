//! Requests captured from kubectl 1.32 (base64), and synthetic ones for other cases.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::*;

fn check(body: &str, api_version: &str, expected: Value) {
    let (gvk, value) =
        decode(&STANDARD.decode(body).unwrap()).unwrap_or_else(|e| panic!("{body}: {e}"));
    assert_eq!(gvk, Gvk::from_api_version(api_version, &gvk.kind));
    assert_eq!(value, expected);
}

/// `kubectl create configmap settings --from-literal=color=blue --from-literal=empty=`
#[test]
fn kubectl_creates_a_config_map() {
    let body = "azhzAAoPCgJ2MRIJQ29uZmlnTWFwEjQKGAoIc2V0dGluZ3MSABoAIgAqADIAOABCABINCgVjb2xvchIEYmx1ZRIJCgVlbXB0eRIAGgAiAA==";
    let expected = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"},
        "data": {"color": "blue", "empty": ""}});
    check(body, "v1", expected);
}

/// `kubectl create secret generic token --from-literal=password=hunter2`
#[test]
fn bytes_become_base64() {
    let body = "azhzAAoMCgJ2MRIGU2VjcmV0Ei4KFQoFdG9rZW4SABoAIgAqADIAOABCABITCghwYXNzd29yZBIHaHVudGVyMhoAGgAiAA==";
    let expected = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "token"},
        "data": {"password": "aHVudGVyMg=="}});
    check(body, "v1", expected);
}

/// `kubectl create job pi --image=perl -- perl -e 'print 1'`
#[test]
fn kubectl_creates_a_job() {
    let body = "azhzAAoPCghiYXRjaC92MRIDSm9iEooBChIKAnBpEgAaACIAKgAyADgAQgASajJoChAKABIAGgAiACoAMgA4AEIAElQSMQoCcGkSBHBlcmwa\
        BHBlcmwaAi1lGgdwcmludCAxKgBCAGoAcgCAAQCIAQCQAQCiAQAaBU5ldmVyMgBCAEoAUgBYAGAAaACCAQCKAQCaAQDCAQAaCCAAKAAwADoAGgAi\
        AA==";
    let container = json!({"name": "pi", "image": "perl", "command": ["perl", "-e", "print 1"], "resources": {}});
    let expected = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "pi"}, "status": {},
        "spec": {"template": {"metadata": {}, "spec": {"containers": [container], "restartPolicy": "Never"}}}});
    check(body, "batch/v1", expected);
}

/// `kubectl create service nodeport web --tcp=80:8080 --node-port=30080`
#[test]
fn int_or_string_becomes_a_number() {
    let body = "azhzAAoNCgJ2MRIHU2VydmljZRJqCh8KA3dlYhIAGgAiACoAMgA4AEIAWgoKA2FwcBIDd2ViEkMKHQoHODAtODA4MBIDVENQGFAiBwgA\
        EJA/GgAogOsBEgoKA2FwcBIDd2ViGgAiCE5vZGVQb3J0OgBCAFIAWgBgAGgAGgIKABoAIgA=";
    let expected = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web", "labels": {"app": "web"}},
        "spec": {"type": "NodePort", "selector": {"app": "web"},
            "ports": [{"name": "80-8080", "protocol": "TCP", "port": 80, "targetPort": 8080, "nodePort": 30080}]},
        "status": {"loadBalancer": {}}});
    check(body, "v1", expected);
}

/// `kubectl create deployment web --image=nginx --replicas=0 --port=80`
#[test]
fn zeros_are_kept_for_pointers_only() {
    let body = "azhzAAoVCgdhcHBzL3YxEgpEZXBsb3ltZW50ErgBCh8KA3dlYhIAGgAiACoAMgA4AEIAWgoKA2FwcBIDd2ViEoYBCAASDAoKCgNhcHAS\
        A3dlYhpsChwKABIAGgAiACoAMgA4AEIAWgoKA2FwcBIDd2ViEkwSLgoFbmdpbngSBW5naW54KgAyCgoAEAAYUCIAKgBCAGoAcgCAAQCIAQCQAQCi\
        AQAaADIAQgBKAFIAWABgAGgAggEAigEAmgEAwgEAIgIKACgAOAAaDAgAEAAYACAAKAA4ABoAIgA=";
    let (_, value) = decode(&STANDARD.decode(body).unwrap()).unwrap();

    assert_eq!(value["spec"]["replicas"], json!(0));
    assert_eq!(
        value["spec"]["minReadySeconds"],
        Value::Null,
        "not a pointer"
    );
    assert_eq!(
        value["spec"]["template"]["spec"]["containers"][0]["ports"],
        json!([{"containerPort": 80}])
    );
    assert_eq!(
        value["spec"]["selector"],
        json!({"matchLabels": {"app": "web"}})
    );
}

/// `kubectl create token robot --duration=20m`
#[test]
fn kubectl_creates_a_token() {
    let body = "azhzAAooChhhdXRoZW50aWNhdGlvbi5rOHMuaW8vdjESDFRva2VuUmVxdWVzdBIdChAKABIAGgAiACoAMgA4AEIAEgMgsAkaBAoAEgAaACIA";
    let (gvk, value) = decode(&STANDARD.decode(body).unwrap()).unwrap();
    assert_eq!(gvk, Gvk::new("authentication.k8s.io", "v1", "TokenRequest"));
    assert_eq!(value["spec"]["expirationSeconds"], json!(1200));
}

/// `kubectl create poddisruptionbudget p --selector=app=x --min-available=50%` and `… quota q
/// --hard=cpu=1,memory=1Gi`
#[test]
fn percentages_and_quantities_become_strings() {
    let budget = "azhzAAogCglwb2xpY3kvdjESE1BvZERpc3J1cHRpb25CdWRnZXQSOAoRCgFwEgAaACIAKgAyADgAQgASFwoJCAEQABoDNTAlEgoKCAoD\
        YXBwEgF4GgoIABgAIAAoADAAGgAiAA==";
    let (_, value) = decode(&STANDARD.decode(budget).unwrap()).unwrap();
    assert_eq!(value["spec"]["minAvailable"], json!("50%"));
    let quota = "azhzAAoTCgJ2MRINUmVzb3VyY2VRdW90YRI0ChEKAXESABoAIgAqADIAOABCABIdCgoKA2NwdRIDCgExCg8KBm1lbW9yeRIFCgMxR2kaABoA\
        IgA=";
    let (_, value) = decode(&STANDARD.decode(quota).unwrap()).unwrap();
    assert_eq!(value["spec"]["hard"], json!({"cpu": "1", "memory": "1Gi"}));
}

/// {tag: bytes}, shorter than 128 bytes.
fn field(tag: u16, bytes: &[u8]) -> Vec<u8> {
    let mut out = key(tag, 2);
    out.push(u8::try_from(bytes.len()).unwrap());
    out.extend(bytes);
    out
}

fn number(tag: u16, number: u8) -> Vec<u8> {
    let mut out = key(tag, 0);
    out.push(number);
    out
}

fn key(tag: u16, wire_type: u16) -> Vec<u8> {
    let key = tag << 3 | wire_type;
    if key < 128 {
        vec![key as u8]
    } else {
        vec![(key & 127) as u8 | 128, (key >> 7) as u8]
    }
}

fn envelope(api_version: &str, kind: &str, raw: &[u8]) -> Vec<u8> {
    let type_meta = [field(1, api_version.as_bytes()), field(2, kind.as_bytes())].concat();
    [b"k8s\0".to_vec(), field(1, &type_meta), field(2, raw)].concat()
}

#[test]
fn delete_options_exist_in_every_group() {
    // gracePeriodSeconds 0, propagationPolicy, preconditions {uid}
    let raw = [
        number(1, 0),
        field(4, b"Orphan"),
        field(2, &field(1, b"u-1")),
    ]
    .concat();
    let (_, value) = decode(&envelope("apps/v1", "DeleteOptions", &raw)).unwrap();
    let expected = json!({"apiVersion": "apps/v1", "kind": "DeleteOptions", "gracePeriodSeconds": 0,
        "propagationPolicy": "Orphan", "preconditions": {"uid": "u-1"}});
    assert_eq!(value, expected);
}

#[test]
fn inlined_messages_are_flattened() {
    // Volume {name, volumeSource {configMap {localObjectReference {name}, optional: false}}}
    let config_map = [field(1, &field(1, b"settings")), number(4, 0)].concat();
    let volume = [field(1, b"v"), field(2, &field(19, &config_map))].concat();
    let raw = field(2, &field(1, &volume));
    let (_, value) = decode(&envelope("v1", "Pod", &raw)).unwrap();
    let expected = json!([{"name": "v", "configMap": {"name": "settings", "optional": false}}]);
    assert_eq!(value["spec"]["volumes"], expected);
}

/// `userInfo.extra` is a map of lists, which protobuf wraps in messages.
#[test]
fn wrapped_lists_and_negative_numbers_are_decoded() {
    let entry = [
        field(1, b"scopes"),
        field(2, &[field(1, b"a"), field(1, b"b")].concat()),
    ]
    .concat();
    let raw = field(3, &field(2, &field(4, &entry)));
    let (_, value) = decode(&envelope("authentication.k8s.io/v1", "TokenReview", &raw)).unwrap();
    assert_eq!(
        value["status"]["user"]["extra"],
        json!({"scopes": ["a", "b"]})
    );

    let minus_one = [vec![1 << 3], vec![0xff; 9], vec![1]].concat();
    let (_, value) = decode(&envelope("v1", "DeleteOptions", &minus_one)).unwrap();
    assert_eq!(value["gracePeriodSeconds"], json!(-1));
}

#[test]
fn times_become_rfc_3339_and_the_zero_time_is_absent() {
    let seconds = [1 << 3, 0x90, 0xe7, 0xed, 0xcb, 0x06];
    let times = |bytes: &[u8], digits| special::time(bytes, digits).unwrap();
    assert_eq!(times(&seconds, 0), Some(json!("2026-01-29T14:49:52Z")));
    assert_eq!(
        times(&[&seconds[..], &[2 << 3, 0xe8, 0x07]].concat(), 6),
        Some(json!("2026-01-29T14:49:52.000001Z"))
    );
    assert_eq!(times(&[], 0), None);
}

#[test]
fn malformed_bodies_are_rejected() {
    let refused = |body: &[u8]| decode(body).unwrap_err().code;
    assert_eq!(refused(b"{}"), 400);
    assert_eq!(refused(b"k8s\0\x0a\x7f"), 400);
    assert_eq!(refused(&envelope("v1", "Gadget", b"")), 400);
    assert_eq!(refused(&envelope("v1", "Pod", &[1 << 3 | 2, 5, 1])), 400);
    assert_eq!(refused(&envelope("v1", "Pod", &number(1, 5))), 400);
    assert_eq!(
        refused(&envelope("v1", "ConfigMap", &field(2, &field(1, &[0xff])))),
        400
    );
}

proptest::proptest! {
    /// No input may panic the decoder.
    #[test]
    fn no_bytes_stop_the_decoder(raw: Vec<u8>, kind in 0..4_usize) {
        let (api_version, kind) =
            [("v1", "Pod"), ("batch/v1", "Job"), ("v1", "DeleteOptions"), ("v1", "Secret")][kind];
        let type_meta = [field(1, api_version.as_bytes()), field(2, kind.as_bytes())].concat();
        let length = u8::try_from(raw.len() % 128).unwrap();
        let body = [&b"k8s\0"[..], &field(1, &type_meta), &[2 << 3 | 2, length], &raw].concat();
        let _ = decode(&body);
    }
}

#[test]
fn lists_and_events_are_encoded() {
    let list = json!({"metadata": {"resourceVersion": "5"}, "items": [{"metadata": {"name": "a"}}, {"metadata": {"name": "b"}}]});
    let bytes = encode(&list, &Gvk::new("", "v1", "ConfigMapList")).unwrap();
    let raw = Unknown::parse(bytes.strip_prefix(MAGIC).unwrap()).unwrap();
    assert_eq!((raw.api_version, raw.kind), ("v1", "ConfigMapList"));

    let mut fields = Reader::new(raw.raw);
    let mut tags = Vec::new();
    while let Some((tag, _)) = fields.next().unwrap() {
        tags.push(tag);
    }
    assert_eq!(tags, [1, 2, 2]);
    assert_eq!(
        encode_event("ADDED", b"x"),
        b"\x0a\x05ADDED\x12\x03\x0a\x01x"
    );
    assert!(encode(&json!({}), &Gvk::new("example.com", "v1", "Widget")).is_none());
}

#[test]
fn malformed_json_fails_a_body_unless_it_is_a_field_set() {
    let trailing_data = b"\x0a\x04{}{}";

    assert!(special::raw(trailing_data).is_err());
    assert!(!special::fields(trailing_data).unwrap().unwrap().is_object());
}
