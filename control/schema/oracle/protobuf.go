package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// recordProtobuf collects upstream's own example of each kind of a stable version, with every field set, in both encodings.
func recordProtobuf() {
	var module struct{ Dir string }
	must(0, json.Unmarshal(must(exec.Command("go", "list", "-m", "-json", "k8s.io/api").Output()), &module))
	record := create("protobuf.jsonl")
	for _, path := range must(filepath.Glob(module.Dir + "/testdata/HEAD/*.pb")) {
		var example object
		must(0, json.Unmarshal(must(os.ReadFile(strings.TrimSuffix(path, "pb")+"json")), &example))
		version, _ := example["apiVersion"].(string)
		if kind, _ := example["kind"].(string); kind != "" && !strings.Contains(version, "beta") && !strings.Contains(version, "alpha") &&
			!strings.HasPrefix(version, "apidiscovery") && !strings.HasPrefix(version, "imagepolicy") && !strings.HasSuffix(kind, "Options") &&
			kind != "RangeAllocation" && kind != "SerializedReference" {
			record(object{"json": example, "protobuf": must(os.ReadFile(path))})
		}
	}
}
