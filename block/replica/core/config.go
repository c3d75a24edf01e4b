package core

import "slices"

// Config is the committed configuration of one volume, a record of the cluster's
// log. Every change is a compare-and-set on Epoch and gives
// Epoch+1 (SAFETY §1). Reads of it are copies; slices are never shared.
type Config struct {
	UUID      string `json:"uuid"`       // RFC 9562 text form, the key of the data on every node
	Size      int64  `json:"size"`       // bytes
	BlockSize int    `json:"block_size"` // 512 or 4096
	Epoch     uint64 `json:"epoch"`      // starts at 1
	Primary   string `json:"primary"`    // node name
	// Incarnation names the worker process that acts as the primary in this epoch.
	// Only that process sets it, by the CAS that makes it the primary; whoever else
	// changes the record keeps it (SAFETY §1.12). Empty: nobody has acted yet.
	Incarnation string   `json:"incarnation,omitempty"`
	ISR         []string `json:"isr"` // in-sync set, contains Primary, never empty
	Others      []Other  `json:"others,omitempty"`
	Lineage     string   `json:"lineage"` // changes only by forced promotion and by a forced quorum
	// Preferred is the in-sync member that shall be the primary; empty: no wish. The
	// primary hands over to it when it can (../DESIGN.md, "Becoming the primary").
	Preferred string `json:"preferred,omitempty"`
	// Want is the size that the volume shall grow to, 0 or above Size: every in-sync
	// member grows its store first, then the primary commits Size = Want (SAFETY §4).
	Want int64 `json:"want,omitempty"`
}

// Other is a member outside the in-sync set.
type Other struct {
	Node  string `json:"node"`
	State string `json:"state"` // "stale", "rebuilding" or NewCopy
	Since uint64 `json:"since"` // epoch of the drop, the key of its dirty map (r3)
}

// NewCopy is the state of a member that was never in sync in this lineage: all of the
// volume is dirty for it, where no dirty map of {Node, Since} says what is left. It
// stays so until the member is in sync.
const NewCopy = "new"

// InSync tells whether node is in the in-sync set.
func (c *Config) InSync(node string) bool { return slices.Contains(c.ISR, node) }

// Other is the entry of a member outside the in-sync set, nil for anybody else.
func (c *Config) Other(node string) *Other {
	for i := range c.Others {
		if c.Others[i].Node == node {
			return &c.Others[i]
		}
	}
	return nil
}

// Members are all nodes that hold or should hold a copy.
func (c *Config) Members() []string {
	m := slices.Clone(c.ISR)
	for _, o := range c.Others {
		m = append(m, o.Node)
	}
	return m
}

// Clone is a deep copy.
func (c *Config) Clone() Config {
	n := *c
	n.ISR = slices.Clone(c.ISR)
	n.Others = slices.Clone(c.Others)
	return n
}

// without moves members out of the in-sync set, as of the next epoch.
func (c *Config) without(gone ...string) Config {
	n := c.Clone()
	n.Epoch++
	n.ISR = slices.DeleteFunc(n.ISR, func(s string) bool { return slices.Contains(gone, s) })
	for _, g := range gone {
		if c.InSync(g) {
			n.Others = append(n.Others, Other{Node: g, State: "stale", Since: n.Epoch})
		}
	}
	return n
}

// with counts a member in, as of the next epoch.
func (c *Config) with(node string) Config {
	n := c.Clone()
	n.Epoch++
	n.ISR = append(n.ISR, node)
	n.Others = slices.DeleteFunc(n.Others, func(o Other) bool { return o.Node == node })
	return n
}
