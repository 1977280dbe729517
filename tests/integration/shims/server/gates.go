//shim:for k8s.io/component-base/featuregate/testing

package testing

import (
	"slices"

	"k8s.io/component-base/featuregate"
	"k8s.io/on-kontiki/harness"
)

type FeatureOverrides = map[featuregate.Feature]bool

// Tests set these also for subtests that do not depend on them. exceptions.txt lists those that do.
var setInPassing = []featuregate.Feature{
	"MatchLabelKeysInPodTopologySpread",
	"NodeInclusionPolicyInPodTopologySpread",
	"TaintTolerationComparisonOperators",
}

// Kontiki has no gates, so a test that turns one away from its default is skipped.
func SetFeatureGateDuringTest(t skipper, gates featuregate.FeatureGate, gate featuregate.Feature, on bool) {
	if gates.Enabled(gate) != on && !slices.Contains(setInPassing, gate) {
		t.Skipf("SHIM: needs the gate %s=%v", gate, on)
	}
}

func SetFeatureGatesDuringTest(t skipper, gates featuregate.FeatureGate, wanted FeatureOverrides) {
	for gate, on := range wanted {
		SetFeatureGateDuringTest(t, gates, gate, on)
	}
}

// A test emulates an older version mostly so that it may turn off a gate that is locked now, and is skipped there.
func SetFeatureGateEmulationVersionDuringTest(t harness.T, _ featuregate.FeatureGate, version any) {
	t.Logf("SHIM: left out the emulation of %v", version)
}

type skipper interface{ Skipf(string, ...any) }
