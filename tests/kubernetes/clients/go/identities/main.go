// Generates certificates and signing requests with awkward names, encodings and constraints.
//
// usage: identities chains SEED MINUTES
//
//	identities requests SEED MINUTES KUBECONFIG KUBERNETES-PROGRAMS DIRECTORY
//
// "chains" prints each chain with Go's verdict, as a line of JSON. "requests" sends each request to
// Kontiki and to Kubernetes, and prints where they disagree. Both run rounds with consecutive seeds
// until the time is up, and at least one.
package main

import (
	"encoding/asn1"
	"encoding/pem"
	"iter"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"time"
)

func main() {
	first, minutes := must(strconv.ParseUint(os.Args[2], 10, 64)), must(strconv.Atoi(os.Args[3]))
	rounds := func(yield func(*generator) bool) {
		deadline := time.Now().Add(time.Duration(minutes) * time.Minute)
		for seed := first; seed == first || time.Now().Before(deadline); seed++ {
			if !yield(&generator{Rand: rand.New(rand.NewPCG(seed, 0)), seed: seed}) {
				return
			}
		}
	}

	modes := map[string]func(iter.Seq[*generator]){"chains": printChains, "requests": compareRequests}
	modes[os.Args[1]](rounds)
}

type generator struct {
	*rand.Rand
	seed uint64
	// Whether the current case has something that Go may accept and the manual lists as refused.
	isUnusual bool
}

func (g *generator) chance(percent int) bool { return g.IntN(100) < percent }

// unusual is a chance for something that the manual lists.
func (g *generator) unusual(percent int) bool {
	happens := g.chance(percent)
	g.isUnusual = g.isUnusual || happens
	return happens
}

func pick[T any](g *generator, choices ...T) T { return choices[g.IntN(len(choices))] }

// several returns from 1 to `most` results of `one`, joined.
func (g *generator) several(most int, one func() []byte) (all []byte) {
	for range 1 + g.IntN(most) {
		all = append(all, one()...)
	}
	return all
}

// damage changes a byte of what is about to be signed.
func (g *generator) damage(der []byte) []byte {
	der = slices.Clone(der)
	at := g.IntN(len(der))
	der[at] = pick(g, der[at]^1<<g.IntN(8), der[at]+1, der[at]-1, 0, 0xff)
	return der
}

const (
	boolean     = 0x01
	integer     = 0x02
	bitString   = 0x03
	octetString = 0x04
	null        = 0x05
	sequence    = 0x30
	set         = 0x31
)

func tlv(tag byte, parts ...[]byte) []byte {
	value := asn1.RawValue{Class: int(tag >> 6), IsCompound: tag&0x20 != 0, Tag: int(tag & 0x1f), Bytes: slices.Concat(parts...)}
	return must(asn1.Marshal(value))
}

func oid(arcs ...int) []byte { return must(asn1.Marshal(asn1.ObjectIdentifier(arcs))) }

func extension(id []byte, isCritical bool, value []byte) []byte {
	if isCritical {
		id = append(id, tlv(boolean, []byte{0xff})...)
	}
	return tlv(sequence, id, tlv(octetString, value))
}

func asPEM(label string, der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: label, Bytes: der}))
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
