// Package admin answers the API for the nouns of storage: volumes and their copies, targets,
// LUNs, portals, reservations. One file a noun. What they need of the control process is
// part.Needs, and each file adds its noun to the control process (noun).
package admin

import (
	"github.com/blockhouse-san/blockhouse/node/part"
)

// Admin answers for the nouns of storage.
type Admin struct {
	part.Needs

	queue queue // of changes
	// naming is held from the check of a volume's name until the Raft log has recorded the name.
	naming nameLock
}

// nouns are those of storage, which their own files have added.
var nouns []func(m *Admin) part.Part

// noun adds one. Its file calls it from init.
func noun(plug func(m *Admin) part.Part) { nouns = append(nouns, plug) }

// Parts are the nouns of storage.
func (m *Admin) Parts() (out []part.Part) {
	for _, plug := range nouns {
		out = append(out, plug(m))
	}
	return out
}
