package main

import (
	"bufio"
	"crypto/ed25519"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"iter"
	"net"
	"os"
	"slices"
	"time"
)

const chainsPerRound = 6000

var (
	now          = time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	ed25519ID    = tlv(sequence, oid(1, 3, 101, 112))
	checkedHosts = slices.Concat(domains, oddDomains, addresses, []string{"::ffff:127.0.0.1", "x.example.test.", "example.test.."})
)

// The fields are described in identities.rs.
type chain struct {
	Seed                                    uint64
	Roots, Presented                        string
	Now                                     int64
	IsUnusual                               bool
	AsServer, AsClient, CommonName          string
	Organizations, CoveredHosts, OtherHosts []string
}

func printChains(rounds iter.Seq[*generator]) {
	out := bufio.NewWriter(os.Stdout)
	encoder := json.NewEncoder(out)
	for g := range rounds {
		for range chainsPerRound {
			g.isUnusual = false
			check(encoder.Encode(g.judge(g.chain())))
		}
	}
	check(out.Flush())
}

// judge does what a handshake in Go does.
func (g *generator) judge(roots, presented [][]byte) chain {
	c := chain{Seed: g.seed, Now: now.Unix(), IsUnusual: g.isUnusual, Organizations: []string{}, CoveredHosts: []string{}, OtherHosts: []string{}}
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), CurrentTime: now}
	for _, der := range roots {
		c.Roots += asPEM("CERTIFICATE", der)
	}
	options.Roots.AppendCertsFromPEM([]byte(c.Roots))

	var parsed []*x509.Certificate
	for _, der := range presented {
		c.Presented += asPEM("CERTIFICATE", der)
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			c.AsServer, c.AsClient = err.Error(), err.Error()
		}
		parsed = append(parsed, certificate)
	}
	if c.AsServer != "" {
		return c
	}

	leaf := parsed[0]
	withoutRoots := options
	withoutRoots.Intermediates = x509.NewCertPool()
	var presentedRoots []*x509.Certificate
	for _, intermediate := range parsed[1:] {
		options.Intermediates.AddCert(intermediate)
		if slices.ContainsFunc(roots, func(root []byte) bool { return slices.Equal(root, intermediate.Raw) }) {
			presentedRoots = append(presentedRoots, intermediate)
		} else {
			withoutRoots.Intermediates.AddCert(intermediate)
		}
	}

	// Between two versions of a root, one with alternative names, Go's search can loop until its limit
	// and miss a valid path. The manual lists this difference.
	mayLoop := len(presentedRoots) == 2 && hasAlternativeNames(presentedRoots[0]) != hasAlternativeNames(presentedRoots[1])

	refusal := func(usage x509.ExtKeyUsage) string {
		options.KeyUsages = []x509.ExtKeyUsage{usage}
		_, err := leaf.Verify(options)
		if err != nil && mayLoop {
			withoutRoots.KeyUsages = options.KeyUsages
			_, err = leaf.Verify(withoutRoots)
		}
		if err != nil {
			return err.Error()
		}
		return ""
	}
	c.AsServer, c.AsClient = refusal(x509.ExtKeyUsageServerAuth), refusal(x509.ExtKeyUsageClientAuth)

	c.CommonName, c.Organizations = leaf.Subject.CommonName, append(c.Organizations, leaf.Subject.Organization...)
	for _, host := range checkedHosts {
		if leaf.VerifyHostname(host) == nil {
			c.CoveredHosts = append(c.CoveredHosts, host)
		} else {
			c.OtherHosts = append(c.OtherHosts, host)
		}
	}
	return c
}

func hasAlternativeNames(certificate *x509.Certificate) bool {
	return slices.ContainsFunc(certificate.Extensions, func(e pkix.Extension) bool { return e.Id.String() == "2.5.29.17" })
}

type holder struct {
	name []byte
	key  ed25519.PrivateKey
}

// Each chain dwells on one theme. With all at once, few would be valid.
type theme int

const (
	ofSubjects theme = iota
	ofNameConstraints
	ofPolicies
	ofExtensions
	ofDamage
)

func (g *generator) chain() (roots, presented [][]byte) {
	about := theme(g.IntN(int(ofDamage) + 1))
	length := pick(g, 1, 2, 2, 3, 3, 3, 4, 5)
	if about == ofSubjects && g.chance(5) {
		length = 12
	}

	if about == ofSubjects && g.chance(1) {
		return nil, g.tangle()
	}

	var issuer holder
	for level := range length {
		isLeaf := level == length-1
		own := holder{tlv(sequence, tlv(set, tlv(sequence, oid(2, 5, 4, commonName), tlv(12, fmt.Append(nil, "level ", level))))), g.key()}
		switch {
		case about == ofSubjects && (isLeaf || g.chance(10)):
			own.name = g.subject(attribute{organization, pick(g, groups...)}, attribute{commonName, pick(g, users...)})
		case level > 0 && about == ofPolicies && g.chance(15):
			own.name = issuer.name
		}
		if level == 0 {
			issuer = own
		}

		// An authority may have been certified twice, so there are several paths.
		issued := [][]byte{g.certificate(own, issuer, isLeaf, about)}
		if !isLeaf && length < 5 && about != ofPolicies && g.chance(15) {
			issued = append(issued, g.certificate(own, issuer, isLeaf, about))
		}
		if level == 0 {
			roots = issued
		}
		if level > 0 || isLeaf || g.chance(10) {
			presented = append(issued, presented...)
		}
		issuer = own
	}
	return roots, presented
}

// tangle has certificates that all sign each other, in more orders than anybody can try.
func (g *generator) tangle() (presented [][]byte) {
	all := holder{g.subject(), g.key()}
	for range 30 {
		presented = append(presented, g.certificate(all, all, true, ofSubjects))
	}
	return presented
}

func (g *generator) key() ed25519.PrivateKey {
	return ed25519.NewKeyFromSeed(binary.BigEndian.AppendUint64(make([]byte, 24), g.Uint64()))
}

func (g *generator) certificate(own, issuer holder, isLeaf bool, about theme) []byte {
	isOdd := func(percent int) bool { return about == ofExtensions && g.chance(percent) }
	version, serial := tlv(0xa0, tlv(integer, []byte{2})), []byte{byte(g.IntN(128))}
	start, end := tlv(23, []byte("291231235959Z")), tlv(23, []byte("300101000000Z"))
	extensions := tlv(0xa3, tlv(sequence, g.extensions(isLeaf, about)))

	if isOdd(4) {
		serial = pick(g, []byte{0x85, 1}, []byte{0, 1}, []byte{0, 0x80}, []byte("longer than the 20 bytes of RFC 5280"))
	}
	if isOdd(8) {
		start = pick(g, tlv(24, []byte("00010101000000Z")), tlv(23, []byte("500101000000Z")), tlv(23, []byte("300101000001Z")),
			tlv(23, []byte("290229000000Z")))
	}
	if isOdd(8) {
		end = pick(g, tlv(24, []byte("99991231235959Z")), tlv(23, []byte("491231235959Z")), tlv(23, []byte("500101000000Z")),
			tlv(24, []byte("20291231235959Z")), tlv(23, []byte("310101000060Z")))
	}
	if isOdd(4) {
		version = pick(g, nil, tlv(0xa0, tlv(integer, []byte{pick[byte](g, 0, 1, 3)})))
		if !g.unusual(20) {
			extensions = nil
		}
	}

	key := must(x509.MarshalPKIXPublicKey(own.key.Public()))
	body := tlv(sequence, version, tlv(integer, serial), ed25519ID, issuer.name, tlv(sequence, start, end), own.name, key, extensions)
	if about == ofDamage && g.unusual(35) {
		body = g.damage(body)
	}
	return tlv(sequence, body, ed25519ID, tlv(bitString, []byte{0}, ed25519.Sign(issuer.key, body)))
}

func (g *generator) extensions(isLeaf bool, about theme) (all []byte) {
	add := func(during theme, percent, id int, value func() []byte) {
		if (about == during || about == ofDamage && g.chance(30)) && g.chance(percent) {
			all = append(all, extension(oid(2, 5, 29, id), g.chance(30), value())...)
		}
	}
	count := func(tag byte) []byte { return tlv(tag, []byte{byte(g.IntN(3))}) }
	maybe := func(value []byte) []byte { return pick(g, nil, value) }
	isTrue := tlv(boolean, []byte{0xff})

	switch {
	case about == ofExtensions && g.chance(20):
		add(about, 90, 19, func() []byte {
			return tlv(sequence, pick(g, isTrue, isTrue, nil, tlv(boolean, []byte{0})), pick(g, nil, count(integer), tlv(integer, []byte{3, 0xe8})))
		})
	case !isLeaf:
		all = extension(oid(2, 5, 29, 19), true, tlv(sequence, isTrue))
	}

	if isLeaf || about == ofNameConstraints && g.chance(10) {
		add(about, 90, 17, func() []byte {
			return g.alternativeNames(dnsForm, dnsForm, dnsForm, addressForm, addressForm, emailForm, uriForm, uriForm, directoryForm)
		})
	}
	add(ofNameConstraints, 45, 30, func() []byte {
		return tlv(sequence, pick(g, nil, tlv(0xa0, g.several(3, g.subtree)), tlv(0xa0, g.several(2, g.subtree))), maybe(tlv(0xa1, g.several(2, g.subtree))))
	})

	policy := func() []byte { return pick(g, oid(1, 2, 1), oid(1, 2, 2), oid(1, 2, 3), oid(2, 5, 29, 32, 0)) }
	add(ofPolicies, 90, 32, func() []byte {
		return tlv(sequence, tlv(sequence, policy()), pick(g, nil, nil, tlv(sequence, oid(1, 2, 4))))
	})
	add(ofPolicies, 30, 33, func() []byte {
		return tlv(sequence, g.several(2, func() []byte { return tlv(sequence, pick(g, oid(1, 2, 4), policy()), pick(g, oid(1, 2, 1), policy())) }))
	})
	add(ofPolicies, 60, 36, func() []byte { return tlv(sequence, pick(g, nil, count(0x80), count(0x80)), maybe(count(0x81))) })
	add(ofPolicies, 25, 54, func() []byte { return count(integer) })

	add(ofExtensions, 20, 15, func() []byte {
		return tlv(bitString, pick(g, []byte{1, 6}, []byte{1, 0x86}, []byte{7, 0x80}, []byte{0}, []byte{7, 0, 0x80}, []byte{0, 0, 1}, []byte{3, 4}))
	})
	add(ofExtensions, 20, 37, func() []byte {
		purposes := [][]byte{nil, oid(1, 3, 6, 1, 5, 5, 7, 3, 1), oid(1, 3, 6, 1, 5, 5, 7, 3, 2), oid(2, 5, 29, 37, 0), oid(1, 2, 3)}
		return tlv(sequence, pick(g, purposes...), pick(g, purposes...))
	})
	location := tlv(uriForm, []byte("http://ca.test"))
	add(ofExtensions, 8, 14, func() []byte { return tlv(pick[byte](g, octetString, octetString, null), []byte("id")) })
	add(ofExtensions, 8, 35, func() []byte { return tlv(sequence, maybe(tlv(0x80, []byte("id")))) })
	add(ofExtensions, 8, 31, func() []byte {
		return tlv(sequence, tlv(sequence, maybe(tlv(0xa0, tlv(pick[byte](g, 0xa0, 0xa0, 0xa1), location)))))
	})
	add(ofExtensions, 5, 18, func() []byte { return tlv(sequence, location) })
	for about >= ofExtensions && g.chance(8) {
		all = append(all, extension(pick(g, oid(1, 3, 6, 1, 5, 5, 7, 1, 1), oid(2, 16, 840, 1, 113730, 1, 1)), g.chance(30),
			tlv(sequence, tlv(sequence, oid(1, 2, 3), location)))...)
	}
	return all
}

func (g *generator) subtree() []byte {
	domain := pick(g, "example.test", "example.test", ".example.test", "A.example.test", "test", "other.test", "")
	if g.chance(3) {
		domain = pick(g, "example.test.", ".", "10.0.0.1", "*.example.test")
	}

	_, network, _ := net.ParseCIDR(pick(g, "10.0.0.0/8", "10.128.0.0/9", "127.0.0.1/32", "0.0.0.0/0", "2001:db8::/32", "::/0"))
	if g.chance(2) {
		network.Mask[0] = 0x7f
	}

	return tlv(sequence, pick(g,
		tlv(dnsForm, []byte(domain)), tlv(dnsForm, []byte(domain)), tlv(uriForm, []byte(domain)), tlv(emailForm, []byte(domain)),
		tlv(emailForm, []byte("ann@a.EXAMPLE.test")), tlv(addressForm, network.IP, network.Mask), tlv(directoryForm, tlv(sequence))))
}
