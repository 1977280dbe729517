package main

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"unicode/utf16"
)

const (
	commonName   = 3
	organization = 10

	emailForm     = 0x81
	dnsForm       = 0x82
	directoryForm = 0xa4
	uriForm       = 0x86
	addressForm   = 0x87
)

var (
	users = []string{
		"ann", "ann", "Users", "ann@example.test", "Zoë", "12 34", "", " ann", "a*b&c", "system:kube-controller-manager",
		"kube-apiserver-kubelet-client", "system:node:a", "system:node:b", "system:node:A", "system:node:*", "system:node:",
		"system:node:a.", "system:node:a\x00",
	}
	groups  = []string{"dev", "dev_ops", "", "system:nodes", "system:masters", "system:masters", "system:masters ", "System:Masters"}
	domains = []string{
		"a.example.test", "a.example.test", "b.example.test", "example.test", "A.Example.TEST", "b.a.example.test", "*.example.test",
		"xample.test", "other.test", "a_b.example.test", "test",
	}
	oddDomains = []string{
		"a.example.test.", "", "*", "*.test", "a*.example.test", "*.*.test", ".example.test", "a..test", "-a.example.test", "127.0.0.1",
		"a b.test", "ü.test", "*.default.svc", "Kubernetes.default.svc", "a.node.kontiki.internal",
	}
	addresses = []string{"127.0.0.1", "10.1.2.3", "10.200.0.1", "2001:db8::1", "::1"}
)

type attribute struct {
	kind  int
	value string
}

// subject has these attributes, and often further ones.
func (g *generator) subject(attributes ...attribute) []byte {
	for g.chance(35) {
		more := pick(g, attribute{commonName, pick(g, users...)}, attribute{organization, pick(g, groups...)},
			attribute{pick(g, 5, 6, 7, 8, 9, 11, 17, 42), pick(g, "DE", "Köln", "")})
		attributes = slices.Insert(attributes, g.IntN(len(attributes)+1), more)
	}

	var sets, open []byte
	for i, a := range attributes {
		id := oid(2, 5, 4, a.kind)
		if g.chance(1) {
			padded := tlv(0x06, []byte{0x55, 4, 0x80, byte(a.kind)})
			id = pick(g, padded, oid(2, 5, 4, a.kind, 0), oid(0, 9, 2342, 19200300, 100, 1, 25))
		}
		open = append(open, tlv(sequence, id, g.text(a.value))...)

		// Otherwise the next attribute joins this set.
		if i == len(attributes)-1 || g.chance(85) {
			sets, open = append(sets, tlv(set, open)...), nil
		}
	}
	return tlv(sequence, sets)
}

// text encodes a value in any string type, whether or not that has its characters.
func (g *generator) text(value string) []byte {
	var wide []byte
	for _, unit := range utf16.Encode([]rune(value)) {
		wide = binary.BigEndian.AppendUint16(wide, unit)
	}
	const utf8, numeric, printable, teletex, ia5, visible, universal, bmp = 12, 18, 19, 20, 22, 26, 28, 30

	switch {
	case g.chance(70):
		return tlv(utf8, []byte(value))
	case g.unusual(5):
		return pick(g, tlv(pick[byte](g, visible, universal, octetString, 0x80|utf8), []byte(value)), tlv(0x20|utf8, tlv(utf8, []byte(value))))
	case g.chance(5):
		return pick(g, tlv(numeric, []byte(value)), tlv(utf8, []byte{0xff}), tlv(bmp, wide, pick(g, []byte{0}, []byte{0xd8, 0}, []byte{0xff, 0xff})))
	}
	return pick(g, tlv(printable, []byte(value)), tlv(ia5, []byte(value)), tlv(teletex, []byte(value)), tlv(bmp, wide), tlv(bmp, wide, []byte{0, 0}))
}

func (g *generator) domain() string {
	if g.chance(12) {
		return pick(g, oddDomains...)
	}
	return pick(g, domains...)
}

// alternativeNames is the value of a subjectAltName with names of these forms.
func (g *generator) alternativeNames(forms ...byte) []byte {
	return tlv(sequence, g.several(3, func() []byte {
		form := pick(g, forms...)
		switch form {
		case dnsForm:
			return tlv(form, []byte(g.domain()))
		case emailForm:
			return tlv(form, []byte(g.email()))
		case uriForm:
			return tlv(form, []byte(g.uri()))
		case addressForm:
			return tlv(form, g.address())
		}
		return tlv(form, g.subject())
	}))
}

// address is never IPv4 mapped into IPv6. Go refuses to parse such a certificate, as the manual says,
// and so has no verdict on the rest of it.
func (g *generator) address() []byte {
	if g.chance(2) {
		return []byte{127, 0, 1}
	}
	return netip.MustParseAddr(pick(g, addresses...)).AsSlice()
}

func (g *generator) email() string {
	if g.unusual(3) {
		return pick(g, `"ann"@`, `a\nn@`) + g.domain()
	}
	return pick(g, "ann@", "ann@", "ann@", "Ann@", "a.b+c@", "a..b@", "@", "", "a@b@") + g.domain()
}

func (g *generator) uri() string {
	if g.unusual(4) {
		return pick(g, "a://b:1:2/", "a://%c3%bc/", "a://:80", "a://<b>/", "a:#\n", "///a b", "a://[fe80::1%25b]/", "a://b.:80/")
	}
	if g.chance(15) {
		return pick(g, "urn:a:100%", "relative/a:b", "1:2", ":a", "a://b/%zz", "a://b#%", "a://b?%", "a://[::1]:1/", "a://[b]/",
			"a://10.0.0.1/", "a://b:c/", "a:///b", "a://b^@c/", "//example.test", "a://b\n/")
	}
	return pick(g, "spiffe://", "https://", "https://other.test@") + pick(g, domains...) + pick(g, "", "/ns/a", ":8443/a", "?b@c", "#@d")
}
