package main

import (
	"context"
	"crypto/ed25519"
	"crypto/x509"
	"os"
	"os/exec"
	"syscall"
	"time"

	certificates "k8s.io/api/certificates/v1"
	core "k8s.io/api/core/v1"
	rbac "k8s.io/api/rbac/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/client-go/kubernetes"
	typed "k8s.io/client-go/kubernetes/typed/certificates/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/cert"
	"k8s.io/client-go/util/retry"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
)

const (
	administrator = ""
	bootstrapper  = "system:bootstrap:abcdef"
	bootstrappers = "system:bootstrappers:kontiki:agents"
	node          = "system:node:a"

	timeout = 2 * time.Minute
)

var ctx = context.Background()

// A cluster has a client for each requester.
type cluster map[string]typed.CertificateSigningRequestInterface

func connect(config *rest.Config) cluster {
	c := cluster{}
	for user, groups := range map[string][]string{administrator: nil, bootstrapper: {bootstrappers}, node: {"system:nodes"}} {
		as := rest.CopyConfig(config)
		as.QPS, as.Impersonate = -1, rest.ImpersonationConfig{UserName: user, Groups: groups}
		c[user] = must(kubernetes.NewForConfig(as)).CertificatesV1().CertificateSigningRequests()
	}
	return c
}

// startKubernetes runs an API server, and a controller manager that approves and signs.
func startKubernetes(programs, dir string) (cluster, func()) {
	environment := &envtest.Environment{BinaryAssetsDirectory: programs, ControlPlaneStartTimeout: timeout, ControlPlaneStopTimeout: timeout}
	environment.ControlPlane.Etcd = &envtest.Etcd{Path: must(exec.LookPath("etcd"))}
	environment.ControlPlane.GetAPIServer().Configure().Set("authorization-mode", "Node,RBAC").
		Set("enable-admission-plugins", "NodeRestriction").Set("advertise-address", "192.0.2.1").Set("enable-priority-and-fairness", "false")
	config := must(environment.Start())

	// The bindings that kubeadm makes.
	for _, pair := range [][2]string{
		{bootstrappers, "system:node-bootstrapper"},
		{bootstrappers, "system:certificates.k8s.io:certificatesigningrequests:nodeclient"},
		{"system:nodes", "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient"},
	} {
		must(must(kubernetes.NewForConfig(config)).RbacV1().ClusterRoleBindings().Create(ctx, &rbac.ClusterRoleBinding{
			ObjectMeta: meta.ObjectMeta{GenerateName: "joining-"},
			Subjects:   []rbac.Subject{{Kind: "Group", Name: pair[0]}},
			RoleRef:    rbac.RoleRef{Kind: "ClusterRole", Name: pair[1]},
		}, meta.CreateOptions{}))
	}

	file := func(name string, content []byte) string {
		check(os.WriteFile(dir+"/"+name, content, 0o600))
		return dir + "/" + name
	}
	key := ed25519.NewKeyFromSeed(make([]byte, 32))
	authority := must(cert.NewSelfSignedCACert(cert.Config{CommonName: "upstream"}, key))
	manager := exec.Command(programs+"/kube-controller-manager", "--leader-elect=false", "--secure-port=0",
		"--kube-api-qps=5000", "--kube-api-burst=5000", "--controllers=csrapproving,csrsigning",
		"--kubeconfig", file("upstream.kubeconfig", environment.KubeConfig),
		"--cluster-signing-cert-file", file("upstream.crt", []byte(asPEM("CERTIFICATE", authority.Raw))),
		"--cluster-signing-key-file", file("upstream.key", []byte(asPEM("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(key))))))
	manager.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(manager.Start())

	return connect(config), func() {
		_ = manager.Process.Kill()
		_ = manager.Wait()
		check(environment.Stop())
	}
}

func (c cluster) create(r request) error {
	_, err := c[r.requester].Create(ctx, r.CertificateSigningRequest, meta.CreateOptions{})
	return err
}

func (c cluster) get(r request) *certificates.CertificateSigningRequest {
	return must(c[administrator].Get(ctx, r.Name, meta.GetOptions{}))
}

// reaches waits until the request is in a state, and returns false if it never is.
func (c cluster) reaches(r request, state func(*certificates.CertificateSigningRequest) bool) bool {
	return nil == wait.PollUntilContextTimeout(ctx, 10*time.Millisecond, timeout, true,
		func(context.Context) (bool, error) { return state(c.get(r)), nil })
}

// decide approves the request unless a controller has, and returns it once its signer has answered.
func (c cluster) decide(r request) *certificates.CertificateSigningRequest {
	check(retry.RetryOnConflict(retry.DefaultRetry, func() error {
		object := c.get(r)
		if isApproved(object) {
			return nil
		}
		object.Status.Conditions = []certificates.CertificateSigningRequestCondition{{Type: certificates.CertificateApproved, Status: core.ConditionTrue}}
		_, err := c[administrator].UpdateApproval(ctx, r.Name, object, meta.UpdateOptions{})
		return err
	}))

	c.reaches(r, func(object *certificates.CertificateSigningRequest) bool {
		return object.Status.Certificate != nil || failure(object) != ""
	})
	return c.get(r)
}

func isApproved(object *certificates.CertificateSigningRequest) bool {
	return len(object.Status.Conditions) > 0 && object.Status.Conditions[0].Type == certificates.CertificateApproved
}

func failure(object *certificates.CertificateSigningRequest) string {
	for _, condition := range object.Status.Conditions {
		if condition.Type == certificates.CertificateFailed {
			return condition.Message
		}
	}
	return ""
}
