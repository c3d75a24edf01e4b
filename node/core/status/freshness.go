package status

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
)

// An operator who force-promotes a replica needs to know which replica is the newest. This file
// derives that from the volume's record and from the reports of the replicas that are running.

// grade classifies a replica by the data that it may be missing. A lower grade is better.
type grade int

const (
	whole   grade = iota // in sync, with no sign of data loss
	cut                  // in sync, but may have lost unflushed writes
	unknown              // its disk was rolled back, or its metadata is lost
	behind               // it left the in-sync set
)

// had holds what is known about the data of one replica.
type had struct {
	grade grade
	heard bool     // its node is running and has reported on it
	upTo  core.LSN // for cut and unknown: it has all writes up to here
	since uint64   // for behind: the epoch in which it left the in-sync set
	mixed bool     // a resync was interrupted, so it mixes old and new blocks
	fails bool     // its disk is failing, so it cannot serve until repaired
	shut  bool     // its disk is missing or failed before it was opened
}

func (p *View) had(c *replica.Config, node string) (h had) {
	r := p.reportOf(node, c.UUID)
	h.shut = r.Shut()
	st := &replica.State{}
	if r != nil && r.Replica != nil {
		st = r.Replica
	}
	h.heard = h.shut || r != nil && r.Replica != nil
	h.fails, h.upTo = h.shut || st.Failed, st.Commit
	o := c.Other(node)
	switch {
	case o != nil:
		h.grade, h.since, h.mixed = behind, o.Since, st.Partial
	case st.Blank:
		h.grade = unknown
	case st.Suspect:
		h.grade = cut
	}
	return h
}

// mend returns the advice that lets a replica on a failing disk serve again.
func (h had) mend(node string) string {
	if h.shut {
		return "mount or repair the disk on " + node
	}
	return "repair the disk on " + node + " and restart clusterd there"
}

// newer reports whether h is known to have more recent data than o.
func (h had) newer(o had) bool {
	switch {
	case h.grade == unknown && o.grade != unknown, h.grade == behind && o.grade == unknown:
		return false // the order cannot be determined
	case h.grade != o.grade:
		return h.grade < o.grade
	case h.grade == behind:
		return h.since > o.since
	case h.grade == cut && h.fails != o.fails:
		return o.fails
	}
	return h.grade != whole && h.upTo.Compare(o.upTo) > 0
}

// String describes the data that the replica is missing, or returns "" if it is complete. Clients
// of all releases print the text after "lacks" or "is missing".
func (h had) String() string {
	switch {
	case h.mixed:
		return fmt.Sprintf("some of the writes since epoch %d (an interrupted resync left a mixture of old and new blocks)",
			h.since)
	case h.grade == behind:
		return fmt.Sprintf("the writes since epoch %d", h.since)
	case h.grade == unknown:
		return "an unknown amount of data (its disk was rolled back or its metadata is lost)"
	case h.grade == cut:
		return "any unflushed writes that were lost in a power failure or a failed flush"
	}
	return ""
}

// Newer returns the nodes whose replicas are known to be newer than the replica on node, best
// first. running is the subset of those nodes that are running.
func Newer(p *View, c *replica.Config, node string) (all, running []string) {
	mine := p.had(c, node)
	known := map[string]had{}
	for _, n := range c.Members() {
		if o := c.Other(n); n == node || o != nil && o.State == core.NewCopy {
			continue
		}
		if h := p.had(c, n); h.newer(mine) {
			known[n] = h
			all = append(all, n)
		}
	}
	slices.SortStableFunc(all, func(a, b string) int {
		switch {
		case known[a].newer(known[b]):
			return -1
		case known[b].newer(known[a]):
			return 1
		}
		return 0
	})
	for _, n := range all {
		if known[n].heard {
			running = append(running, n)
		}
	}
	return all, running
}

// lacks fills in the data that each replica of an unserved volume is missing, so that the operator
// can choose between them.
func lacks(p *View, c *replica.Config, a *api.Volume) {
	if len(a.Members) < 2 {
		return
	}
	for i := range a.Members {
		m := &a.Members[i]
		newer, _ := Newer(p, c, m.Node)
		m.Lacks, m.Newer = p.had(c, m.Node).String(), strings.Join(newer, ",")
	}
}

// Newest returns the node whose replica should be promoted if the others do not return. That is
// node itself, unless a running replica is known to be newer.
func Newest(p *View, c *replica.Config, node string) string {
	if _, running := Newer(p, c, node); len(running) > 0 {
		return running[0]
	}
	return node
}

// RefuseUnheard refuses to promote the replica on node while another in-sync replica is on a
// running node but has not reported its state yet. That happens while the storage worker is
// starting or opening the replica. The operator can discard that replica's data only by naming its
// node in givenUp.
func RefuseUnheard(p *View, name string, c *replica.Config, node string, givenUp []string) error {
	for _, n := range c.ISR {
		r := p.reportOf(n, c.UUID)
		if n == node || p.Leases[n].Left <= 0 || r.Shut() || r != nil && r.Replica != nil || slices.Contains(givenUp, n) {
			continue
		}
		return api.Errorf(api.CodeRefused, "clusteradm volume status "+name,
			"force-promote volume %s: %s is running but has not reported the state of its replica yet, which may be newer. "+
				"Wait for the report, or add --give-up %s to discard any writes that only that replica has",
			name, n, n)
	}
	return nil
}

// RefuseOlder refuses to promote the replica on node while a running replica is newer, unless the
// operator has named the newer replica's node in givenUp.
func RefuseOlder(p *View, name string, c *replica.Config, node string, givenUp []string) error {
	for _, n := range c.ISR {
		if r := p.reportOf(n, c.UUID); n != node && r != nil && r.Replica != nil && r.Replica.Role != core.Suspended {
			// That replica may serve, so the state machine refuses and gives advice.
			return nil
		}
	}
	look := "clusteradm volume status " + name
	if h := p.had(c, node); h.fails {
		return api.Errorf(api.CodeRefused, look,
			"force-promote volume %s: the disk of the replica on %s is failing. First %s; "+
				"a complete replica then resumes service automatically",
			name, node, h.mend(node))
	}
	_, running := Newer(p, c, node)
	running = slices.DeleteFunc(running, func(n string) bool { return slices.Contains(givenUp, n) })
	if len(running) == 0 {
		return nil
	}
	better, next := strings.Join(running, " and "), forced(name, running[0])
	if p.had(c, running[0]).fails {
		next = look // status shows what to repair
	}
	return api.Errorf(api.CodeRefused, next,
		"force-promote volume %s: the replica on %s is newer than the replica on %s, which is missing %s. "+
			"Add --give-up %s to discard the writes that only the newer replica has",
		name, better, node, p.had(c, node), strings.Join(running, ","))
}
