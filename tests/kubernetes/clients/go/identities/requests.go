package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/asn1"
	"fmt"
	"strings"

	certificates "k8s.io/api/certificates/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

type request struct {
	*certificates.CertificateSigningRequest
	requester string
	key       crypto.Signer
	isUnusual bool
}

// A scheme is a key with one of its signature algorithms.
type scheme struct {
	key       crypto.Signer
	algorithm x509.SignatureAlgorithm
	options   crypto.SignerOpts
}

func schemes() []scheme {
	curve := func(c elliptic.Curve) crypto.Signer { return must(ecdsa.GenerateKey(c, rand.Reader)) }
	p256, p384, p521 := curve(elliptic.P256()), curve(elliptic.P384()), curve(elliptic.P521())
	small, large := must(rsa.GenerateKey(rand.Reader, 1024)), must(rsa.GenerateKey(rand.Reader, 2048))
	pss := &rsa.PSSOptions{Hash: crypto.SHA256, SaltLength: rsa.PSSSaltLengthEqualsHash}

	return []scheme{
		{ed25519.NewKeyFromSeed(make([]byte, 32)), x509.PureEd25519, crypto.Hash(0)},
		{p256, x509.ECDSAWithSHA1, crypto.SHA1}, {p256, x509.ECDSAWithSHA256, crypto.SHA256}, {p256, x509.ECDSAWithSHA512, crypto.SHA512},
		{p384, x509.ECDSAWithSHA256, crypto.SHA256}, {p384, x509.ECDSAWithSHA384, crypto.SHA384}, {p521, x509.ECDSAWithSHA512, crypto.SHA512},
		{small, x509.SHA256WithRSA, crypto.SHA256}, {large, x509.SHA1WithRSA, crypto.SHA1}, {large, x509.SHA256WithRSA, crypto.SHA256},
		{large, x509.SHA384WithRSA, crypto.SHA384}, {large, x509.SHA256WithRSAPSS, pss},
	}
}

// request is an honest one for one of the three signers, with a few things changed.
func (g *generator) request(index int, s scheme) request {
	g.isUnusual = false
	signer := pick(g, certificates.KubeAPIServerClientSignerName, certificates.KubeletServingSignerName,
		certificates.KubeAPIServerClientKubeletSignerName, certificates.KubeAPIServerClientKubeletSignerName)

	name, group := "system:node:a", "system:nodes"
	if signer == certificates.KubeAPIServerClientSignerName {
		name, group = pick(g, users...), pick(g, "dev", "dev_ops", pick(g, groups...))
	} else if g.chance(25) {
		name = pick(g, users...)
	}

	usages := []certificates.KeyUsage{certificates.UsageDigitalSignature, certificates.UsageClientAuth}
	var extensions []byte
	if signer == certificates.KubeletServingSignerName {
		usages[1] = certificates.UsageServerAuth
		extensions = extension(oid(2, 5, 29, 17), false, g.alternativeNames(dnsForm, addressForm))
	}
	if g.chance(15) {
		usages = append(usages[g.IntN(2):], pick(g, certificates.UsageKeyEncipherment, certificates.UsageKeyEncipherment,
			certificates.UsageServerAuth, certificates.UsageCertSign, certificates.UsageAny, certificates.UsageSigning))
	}

	subject := g.subject(attribute{organization, group}, attribute{commonName, name})
	der := g.sign(s, subject, g.attributes(extensions, signer == certificates.KubeAPIServerClientSignerName))
	object := &certificates.CertificateSigningRequest{
		ObjectMeta: meta.ObjectMeta{Name: fmt.Sprintf("seed-%d-%d", g.seed, index)},
		Spec:       certificates.CertificateSigningRequestSpec{SignerName: signer, Usages: usages, Request: []byte(g.wrap(der))},
	}
	return request{object, pick(g, administrator, bootstrapper, bootstrapper, node), s.key, g.isUnusual}
}

// attributes asks for these extensions, and sometimes for more.
func (g *generator) attributes(extensions []byte, mayHaveNames bool) (all []byte) {
	asking := func(lists ...[]byte) []byte {
		return tlv(sequence, oid(1, 2, 840, 113549, 1, 9, 14), tlv(set, lists...))
	}
	names := extension(oid(2, 5, 29, 17), g.chance(20), g.alternativeNames(dnsForm, addressForm, emailForm, uriForm, uriForm, directoryForm))
	isAuthority := extension(oid(2, 5, 29, 19), true, tlv(sequence, tlv(boolean, []byte{0xff})))

	if g.chance(8) || mayHaveNames && g.chance(40) {
		extensions = append(extensions, names...)
	}
	if g.chance(10) {
		extensions = append(extensions, isAuthority...)
	}
	if extensions != nil {
		all = asking(tlv(sequence, extensions))
	}

	switch {
	case g.chance(8):
		password := tlv(sequence, oid(1, 2, 840, 113549, 1, 9, 7), tlv(set, tlv(12, []byte("secret"))))
		all = append(all, pick(g, password, asking(), asking(tlv(sequence, names)))...)
	case g.unusual(3):
		all = append(all, pick(g, asking(tlv(sequence), tlv(sequence, names)), tlv(null))...)
	}
	return all
}

func (g *generator) sign(s scheme, subject, attributes []byte) []byte {
	// Go knows how the algorithm is identified.
	var sample struct{ Body, Algorithm, Signature asn1.RawValue }
	must(asn1.Unmarshal(must(x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{SignatureAlgorithm: s.algorithm}, s.key)), &sample))

	body := tlv(sequence, tlv(integer, []byte{0}), subject, must(x509.MarshalPKIXPublicKey(s.key.Public())), tlv(0xa0, attributes))
	if g.unusual(8) {
		body = g.damage(body)
	}

	signature := must(crypto.SignMessage(s.key, rand.Reader, body, s.options))
	if g.chance(2) {
		signature[len(signature)-1] ^= 1
	}
	return tlv(sequence, body, sample.Algorithm.FullBytes, tlv(bitString, []byte{0}, signature))
}

func (g *generator) wrap(der []byte) string {
	text := asPEM("CERTIFICATE REQUEST", der)
	other := asPEM("CERTIFICATE REQUEST", []byte("another"))

	switch {
	case g.chance(85):
		return text
	case g.unusual(20):
		return pick(g, " "+other+text, strings.Replace(other, "END", "BEGIN", 1)+text, strings.Replace(text, "\n", "\nName: value\n\n", 1))
	}
	return pick(g, strings.ReplaceAll(text, "\n", "\r\n"), "About it:\n"+text, text+other, other+text, "\ufeff"+text,
		strings.TrimSpace(text), asPEM("NEW CERTIFICATE REQUEST", der))
}
