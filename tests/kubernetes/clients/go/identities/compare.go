package main

import (
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"iter"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"

	authentication "k8s.io/api/authentication/v1"
	certificates "k8s.io/api/certificates/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/client-go/tools/clientcmd"
)

const requestsPerRound = 300

// The signers' own rules, which the manual lists.
var listedFailures = []string{"invalid node name", "is reserved for", "surrounding spaces"}

type comparison struct {
	kontiki, kubernetes cluster
	kontikiURL          string
	// The outcomes that have occurred.
	seen map[string]bool
}

func compareRequests(rounds iter.Seq[*generator]) {
	config := must(clientcmd.BuildConfigFromFlags("", os.Args[4]))
	kubernetes, stop := startKubernetes(os.Args[5], os.Args[6])
	defer stop()

	c := comparison{connect(config), kubernetes, config.Host, map[string]bool{}}
	all, count := schemes(), 0
	for g := range rounds {
		var created []request
		for index := range requestsPerRound {
			if r := g.request(index, pick(g, all...)); c.create(r) {
				created = append(created, r)
			}
		}

		// By now, the approvers have had time for the first ones.
		for _, r := range created {
			c.approve(r)
			c.sign(r)
		}

		for _, side := range []cluster{c.kontiki, c.kubernetes} {
			check(side[administrator].DeleteCollection(ctx, meta.DeleteOptions{}, meta.ListOptions{}))
		}
		count += requestsPerRound
	}

	fmt.Fprintln(os.Stderr, count, "requests")
	for _, outcome := range slices.Sorted(maps.Keys(c.seen)) {
		fmt.Println("seen:", outcome)
	}
}

func disagree(r request, what string, inKontiki, inKubernetes any) {
	fmt.Printf("%s: %s: Kontiki: %v; Kubernetes: %v; %s by %q: %q\n", r.Name, what, inKontiki, inKubernetes, r.Spec.SignerName, r.requester, r.Spec.Request)
}

// create returns whether both have taken the request.
func (c comparison) create(r request) bool {
	ours, theirs := c.kontiki.create(r), c.kubernetes.create(r)
	// Our Go is newer than that of Kubernetes, and stricter.
	_, inGo := parseRequest(r)

	switch {
	case ours != nil && theirs != nil:
		c.seen["not created"] = true
	case ours != nil && strings.Contains(ours.Error(), "x509: ") && (r.isUnusual || inGo != nil):
		c.seen["refused only here"] = true
	case ours != nil || theirs != nil:
		disagree(r, "create", ours, theirs)
	}
	return ours == nil && theirs == nil
}

// approve demands that an automatic approval on one side comes on the other too.
func (c comparison) approve(r request) {
	name := strings.TrimPrefix(must(parseRequest(r)).Subject.CommonName, "system:node:")
	isValidName := validation.IsDNS1123Subdomain(name) == nil

	switch ours, theirs := isApproved(c.kontiki.get(r)), isApproved(c.kubernetes.get(r)); {
	case ours && !(isValidName && c.kubernetes.reaches(r, isApproved)):
		disagree(r, "approval", true, false)
	case theirs && isValidName && !c.kontiki.reaches(r, isApproved):
		disagree(r, "approval", false, true)
	case ours:
		c.seen["approved automatically"] = true
	}
}

func (c comparison) sign(r request) {
	ours, theirs := c.kontiki.decide(r), c.kubernetes.decide(r)
	isListed := slices.ContainsFunc(listedFailures, func(rule string) bool { return strings.Contains(failure(ours), rule) })

	switch {
	case failure(ours) != "" && failure(theirs) != "":
		c.seen["failed"] = true
	case isListed:
		c.seen["refused only here"] = true
	case ours.Status.Certificate == nil || theirs.Status.Certificate == nil:
		disagree(r, "signature", ours.Status, theirs.Status)
	default:
		c.seen["signed"] = true
		issued := parseCertificate(ours)
		if said, expected := describe(issued), describe(parseCertificate(theirs)); said != expected {
			disagree(r, "certificate", said, expected)
		}
		c.logIn(r, issued)
	}
}

// describe has all that a certificate says about its holder.
func describe(c *x509.Certificate) string {
	// Go writes the values of one type as a set, which has no order.
	var subject []string
	for _, attribute := range c.Subject.Names {
		subject = append(subject, fmt.Sprintf("%v=%q", attribute.Type, attribute.Value))
	}
	slices.Sort(subject)
	slices.Sort(c.ExtKeyUsage)

	return fmt.Sprintf("%v %q %q %v %q, CA: %v, usages: %v %v, key: %x", subject, c.DNSNames, c.EmailAddresses, c.IPAddresses, c.URIs,
		c.IsCA, c.KeyUsage, c.ExtKeyUsage, c.RawSubjectPublicKeyInfo)
}

// logIn demands that the certificate's user is the one that kubectl has shown to the approver.
func (c comparison) logIn(r request, issued *x509.Certificate) {
	shown := must(parseRequest(r)).Subject
	key, isRSA := issued.PublicKey.(*rsa.PublicKey)
	if r.Spec.SignerName == certificates.KubeletServingSignerName || isRSA && key.N.BitLen() < 2048 {
		return
	}

	identity := tls.Certificate{Certificate: [][]byte{issued.Raw}, PrivateKey: r.key}
	config := &tls.Config{InsecureSkipVerify: true, Certificates: []tls.Certificate{identity}}
	client := http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}, Timeout: timeout}
	response := must(client.Post(c.kontikiURL+"/apis/authentication.k8s.io/v1/selfsubjectreviews", "application/json",
		strings.NewReader(`{"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"}`)))
	defer response.Body.Close()

	if shown.CommonName == "" && response.StatusCode == http.StatusUnauthorized {
		return
	}
	var review authentication.SelfSubjectReview
	_ = json.NewDecoder(response.Body).Decode(&review)

	user := review.Status.UserInfo
	if user.Username != shown.CommonName || !slices.Equal(user.Groups, append(shown.Organization, "system:authenticated")) {
		disagree(r, "user", user, shown)
	}
	c.seen["logged in"] = true
}

func parseRequest(r request) (*x509.CertificateRequest, error) {
	block, _ := pem.Decode(r.Spec.Request)
	if block == nil {
		block = &pem.Block{}
	}
	return x509.ParseCertificateRequest(block.Bytes)
}

func parseCertificate(object *certificates.CertificateSigningRequest) *x509.Certificate {
	block, _ := pem.Decode(object.Status.Certificate)
	return must(x509.ParseCertificate(block.Bytes))
}
