package main

import (
	"regexp"
	"strings"
)

// A treatment says how much of an upstream package the tests get.
type treatment int

const (
	// Types, libraries and what runs outside Kontiki, such as a cloud's controller, are imported as they are.
	imported treatment = iota
	// Tests and their helpers are copied, so that their own imports lead to the shims.
	copied
	// Of everything else, only the constants remain. So no server or controller of upstream's can pass a test
	// in Kontiki's place.
	constantsOnly
)

var importedPaths = anyOf(
	`(on-kontiki|api|apimachinery|client-go|cli-runtime|cluster-bootstrap|component-base|component-helpers)(/.*)?`,
	`(cri-streaming|klog|kube-openapi|kubectl|metrics|streaming|utils)(/.*)?`,
	`apiextensions-apiserver/pkg/(apihelpers|client/.*|features|apis/apiextensions(/v1|/v1beta1)?)`,
	`apiserver/pkg/(apis/(audit|apidiscovery|flowcontrol).*|audit|features|storage/names|util/(feature|compatibility))`,
	`apiserver/pkg/authentication/(authenticator|group|request/(bearertoken|union)|serviceaccount|token/tokenfile|user)`,
	`apiserver/pkg/authorization/(authorizer|union)`,
	`apiserver/pkg/cel(/.*)?`,
	`apiserver/pkg/endpoints/(request|discovery(/aggregated)?)`,
	`apiserver/pkg/server/(dynamiccertificates|(flagz|statusz)/(api/.*|testing))`,
	`controller-manager/pkg/(clientbuilder|informerfactory)`,
	`kube-aggregator/pkg/(apis|client)/.*`,
	`kube-scheduler/config/v1`,
	`kubernetes/pkg/(api/(legacyscheme|v1/pod)|capabilities|features|util/(hash|labels|taints))`,
	`kubernetes/pkg/apis/([a-z]+|core/helper|(admissionregistration|core|rbac)/(install|v1|v1beta1))`,
	`kubernetes/pkg/kubeapiserver/admission/exclusion`,
	`kubernetes/test/images/agnhost/crd-conversion-webhook/converter`,
	`kubernetes/test/utils/((client-go/)?ktesting.*|format|hermeticpodcertificatesigner|image|kubeconfig|oidc.*)`,
	`kubernetes/pkg/auth/authorizer/abac`,
	`cloud-provider/(controllers/service|fake)`,
	`pod-security-admission/(api|test)`,
	`sample-apiserver/pkg/(apis|generated/clientset)/.*`,
)

var copiedPaths = anyOf(
	`(kubernetes|apiextensions-apiserver)/test/(integration(/.*)?|utils)`,
	`kubernetes/pkg/(controller(/certificates|/deployment/util)?|kubeapiserver|scheduler/testing)`,
)

func anyOf(patterns ...string) *regexp.Regexp {
	return regexp.MustCompile(`^k8s\.io/(` + strings.Join(patterns, "|") + `)$`)
}

func (t *tree) treatment(path string) treatment {
	switch {
	case copiedPaths.MatchString(path):
		return copied
	case t.shims[path] == nil && (importedPaths.MatchString(path) || !strings.HasPrefix(path, upstreamPrefix)):
		return imported
	default:
		return constantsOnly
	}
}
