package core

import "slices"

// Config is the committed configuration of one volume, stored as a record in the Raft log. Every
// change is a compare-and-set on Epoch that results in Epoch+1 (SAFETY §1). Readers get copies, and
// slices are never shared.
type Config struct {
	UUID      string `json:"uuid"`       // RFC 9562 text form, the key of the data on every node
	Size      int64  `json:"size"`       // bytes
	BlockSize int    `json:"block_size"` // 512 or 4096
	Epoch     uint64 `json:"epoch"`      // starts at 1
	Primary   string `json:"primary"`    // node name
	// Incarnation identifies the worker process that acts as the primary in this epoch. Only that
	// process sets it, in the CAS that promotes it. All other changes to the record preserve it
	// (SAFETY §1.12). It is empty if no process has acted yet.
	Incarnation string   `json:"incarnation,omitempty"`
	ISR         []string `json:"isr"` // in-sync set, contains Primary, never empty
	Others      []Other  `json:"others,omitempty"`
	Lineage     string   `json:"lineage"` // changes only by forced promotion and by a forced quorum
	// Preferred is the in-sync replica that should be the primary, or empty if there is no
	// preference. The primary hands over to it when possible (../DESIGN.md, "Becoming the
	// primary").
	Preferred string `json:"preferred,omitempty"`
	// Want is the size that the volume should grow to. It is 0 or greater than Size. Every in-sync
	// replica grows its backing store first, and then the primary commits Size = Want (SAFETY §4).
	Want int64 `json:"want,omitempty"`
	// MinInSync is the number of replicas that must be in sync for a write to be acknowledged, or 0 if
	// one is enough (SAFETY §1.56). It needs cluster format 4.
	MinInSync int `json:"min_in_sync,omitempty"`
}

// Other is a replica outside the in-sync set.
type Other struct {
	Node  string `json:"node"`
	State string `json:"state"` // "stale", "rebuilding" or NewCopy
	Since uint64 `json:"since"` // epoch in which it left the in-sync set; identifies its dirty map
}

// NewCopy is the state of a replica that has never been in sync in this lineage. The whole volume
// is dirty for it, unless a dirty map for {Node, Since} records what remains. The replica keeps
// this state until it is in sync.
const NewCopy = "new"

// IsNew reports whether the replica on node has the state NewCopy.
func (c *Config) IsNew(node string) bool {
	o := c.Other(node)
	return o != nil && o.State == NewCopy
}

// InSync reports whether node is in the in-sync set.
func (c *Config) InSync(node string) bool { return slices.Contains(c.ISR, node) }

// Other returns the entry of a replica outside the in-sync set, or nil for any other node.
func (c *Config) Other(node string) *Other {
	for i := range c.Others {
		if c.Others[i].Node == node {
			return &c.Others[i]
		}
	}
	return nil
}

// Members returns all nodes that have or should have a replica.
func (c *Config) Members() []string {
	m := slices.Clone(c.ISR)
	for _, o := range c.Others {
		m = append(m, o.Node)
	}
	return m
}

// Clone returns a deep copy.
func (c *Config) Clone() Config {
	n := *c
	n.ISR = slices.Clone(c.ISR)
	n.Others = slices.Clone(c.Others)
	return n
}

// without returns the next configuration, with the given replicas moved out of the in-sync set.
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

// with returns the next configuration, with node added to the in-sync set.
func (c *Config) with(node string) Config {
	n := c.Clone()
	n.Epoch++
	n.ISR = append(n.ISR, node)
	n.Others = slices.DeleteFunc(n.Others, func(o Other) bool { return o.Node == node })
	return n
}
