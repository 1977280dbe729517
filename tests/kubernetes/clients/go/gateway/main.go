// Runs the conformance suite of the Gateway API against the cluster in KUBECONFIG.
package main

import (
	"regexp"
	"testing"

	"sigs.k8s.io/gateway-api/conformance"
)

func main() {
	testing.Main(regexp.MatchString, []testing.InternalTest{{Name: "Conformance", F: conformance.RunConformance}}, nil, nil)
}
