//shim:for k8s.io/kubernetes/test/integration/framework

package framework

import (
	"context"
	"slices"
	"testing"

	authorizationv1 "k8s.io/api/authorization/v1"
	"k8s.io/apiserver/pkg/authentication/user"
	"k8s.io/apiserver/pkg/authorization/authorizer"
	"k8s.io/kubernetes/cmd/kube-apiserver/app/options"
	"k8s.io/kubernetes/pkg/auth/authorizer/abac"
	"k8s.io/on-kontiki/harness"
)

// LeftToKontiki stands for upstream's own authorizers. It has no opinion, so Kontiki's decide.
var LeftToKontiki authorizer.Authorizer = new(authorizer.AuthorizerFunc(noOpinion))

// The key of a *bool in the context, which says whether a request has reached LeftToKontiki.
type isLeftKey struct{}

func noOpinion(ctx context.Context, _ authorizer.Attributes) (authorizer.Decision, string, error) {
	if isLeft, isAsked := ctx.Value(isLeftKey{}).(*bool); isAsked {
		*isLeft = true
	}
	return authorizer.DecisionNoOpinion, "", nil
}

// ofModes returns the authorizer for a server's options. An ABAC policy runs in a webhook, and so tests the
// attributes that Kontiki gives to one.
func ofModes(t testing.TB, settings *options.ServerRunOptions) authorizer.Authorizer {
	switch modes := settings.Authorization.Modes; {
	case slices.Contains(modes, "AlwaysDeny"):
		return &abac.PolicyList{}
	case slices.Contains(modes, "ABAC"):
		policy, err := abac.NewFromFile(settings.Authorization.PolicyFile)
		if err != nil {
			t.Fatal(err)
		}
		return &policy
	default:
		return LeftToKontiki
	}
}

// serveAuthorizer makes a webhook of a test's authorizer, and returns the file for --authorization-config.
// Kontiki always has RBAC, so the webhook denies what must not reach it.
func serveAuthorizer(own authorizer.Authorizer, hasRBAC bool) string {
	handler := harness.ReviewHandler(func(review *authorizationv1.SubjectAccessReview) {
		isLeft := hasRBAC
		ctx := context.WithValue(context.Background(), isLeftKey{}, &isLeft)
		decision, reason, err := own.Authorize(ctx, attributes(review.Spec))

		review.Status.Allowed = decision == authorizer.DecisionAllow
		review.Status.Denied = decision == authorizer.DecisionDeny || decision == authorizer.DecisionNoOpinion && !isLeft
		review.Status.Reason = reason
		if err != nil {
			review.Status.EvaluationError = err.Error()
		}
	})
	return harness.AuthorizationConfig(harness.ServeWebhook(handler))
}

func attributes(spec authorizationv1.SubjectAccessReviewSpec) authorizer.Attributes {
	caller := &user.DefaultInfo{Name: spec.User, UID: spec.UID, Groups: spec.Groups}
	if other := spec.NonResourceAttributes; other != nil {
		return authorizer.AttributesRecord{User: caller, Verb: other.Verb, Path: other.Path}
	}

	resource := spec.ResourceAttributes
	return authorizer.AttributesRecord{
		User:            caller,
		ResourceRequest: true,
		Verb:            resource.Verb,
		APIGroup:        resource.Group,
		APIVersion:      resource.Version,
		Resource:        resource.Resource,
		Subresource:     resource.Subresource,
		Namespace:       resource.Namespace,
		Name:            resource.Name,
	}
}
