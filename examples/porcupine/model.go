package main

import "github.com/anishathalye/porcupine"

// step is what one request did to one key.
type step struct {
	// The index of the request in Kontiki's history.
	Operation int    `json:"operation"`
	Client    int    `json:"client"`
	Key       int    `json:"key"`
	CallNs    int64  `json:"call_ns"`
	ReturnNs  int64  `json:"return_ns"`
	Kind      string `json:"kind"`
	// What a put wrote, or what a read or a deletion found. No two puts write the same value.
	Value *uint64 `json:"value"`
	// The remaining fields are those of a put. Only a compare-and-swap expects a mod revision.
	Revision int64  `json:"revision"`
	Leased   bool   `json:"leased"`
	Expected *int64 `json:"expected"`
}

// register is the state of one key.
type register struct {
	// The mod revision, or 0 if the key is absent.
	revision int64
	value    uint64
	leased   bool
	// The deletions of unknown outcome that have been sent, and may still take effect.
	pendingDeletions int
}

var model = porcupine.Model{
	Init: func() any { return register{} },
	Step: func(state, input, _ any) (bool, any) {
		r := state.(register)
		isLegal := r.apply(input.(step))
		return isLegal, r
	},
}

func (r *register) apply(s step) bool {
	switch s.Kind {
	case "read":
		if s.Value == nil {
			return r.beAbsent()
		}
		return r.holds(*s.Value)

	case "put":
		isLegal := s.Value != nil && (s.Expected == nil || r.isAt(*s.Expected))
		if isLegal {
			r.revision, r.value, r.leased = s.Revision, *s.Value, s.Leased
		}
		return isLegal

	case "delete":
		// Without a value, it may have deleted that of a put which the conversion has dropped.
		isLegal := s.Value == nil || r.holds(*s.Value)
		r.clear()
		return isLegal

	case "may-delete":
		r.pendingDeletions++
		return true
	}
	return false
}

func (r *register) holds(value uint64) bool {
	return r.revision != 0 && r.value == value
}

func (r *register) isAt(revision int64) bool {
	if revision == 0 {
		return r.beAbsent()
	}
	return r.revision == revision
}

// beAbsent lets the key vanish if its lease or a pending deletion can explain that.
func (r *register) beAbsent() bool {
	if r.revision != 0 && !r.leased {
		if r.pendingDeletions == 0 {
			return false
		}
		r.pendingDeletions--
	}
	r.clear()
	return true
}

func (r *register) clear() {
	*r = register{pendingDeletions: r.pendingDeletions}
}
