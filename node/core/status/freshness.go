package status

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

// An operator who force-promotes a replica needs to know which replica is the newest. This file
// derives that from the volume's record and from the reports of the replicas that are running.

// freshness classifies a replica by the data that it may be missing. A lower value is better.
type freshness int

const (
	complete  freshness = iota // in sync, with no sign of data loss
	unflushed                  // in sync, but may have lost unflushed writes
	unknown                    // its disk was rolled back, or its metadata is lost
	behind                     // it left the in-sync set
	unfilled                   // it was created for a resync that has not finished
)

// replicaData holds what is known about the data of one replica.
type replicaData struct {
	freshness   freshness
	reported    bool     // its node is running and has reported on it
	upTo        core.LSN // for unflushed and unknown: it has all writes up to here
	since       uint64   // for behind: the epoch in which it left the in-sync set
	mixed       bool     // a resync was interrupted, so it mixes old and new blocks
	blank       bool     // for behind: its disk was rolled back, or its metadata is lost
	diskFailing bool     // its disk is failing, so it cannot serve until repaired
	unopened    bool     // its disk is missing or failed before it was opened
}

func (p *View) replicaData(c *replica.Config, node string) (h replicaData) {
	r := p.reportOf(node, c.UUID)
	h.unopened = r.Shut()
	st := &replica.State{}
	if r != nil && r.Replica != nil {
		st = r.Replica
	}
	h.reported = h.unopened || r != nil && r.Replica != nil
	h.diskFailing, h.upTo = h.unopened || st.Failed, st.Commit
	o := c.Other(node)
	switch {
	case r != nil && r.Unfilled:
		h.freshness = unfilled
	case o != nil:
		h.freshness, h.since, h.mixed, h.blank = behind, o.Since, st.Partial, st.Blank
	case st.Blank:
		h.freshness = unknown
	case st.Suspect:
		h.freshness = unflushed
	}
	return h
}

// wasComplete reports whether the replica on node has, or once had, all data of the volume.
func (p *View) wasComplete(c *replica.Config, node string) bool {
	o := c.Other(node)
	return (o == nil || o.State != core.NewCopy) && p.replicaData(c, node).freshness != unfilled
}

// mayHaveData reports whether the replica on node was once complete, or may have been although the record
// lists it as new. A forced promotion records the other replicas as new, but they keep their data until the
// resync. After a forced quorum, a new replica may have been filled in the discarded history.
func (p *View) mayHaveData(v *storage.Volume, node string) bool {
	c := &v.Config
	h := p.replicaData(c, node)
	overruled := v.Forced != nil && h.since == v.Forced.Epoch
	return h.freshness != unfilled && (overruled || c.RolledBack() || p.wasComplete(c, node))
}

// IsSuperseded reports whether the out-of-sync replica on node is of no use for a recovery. That holds if it
// was never complete, or if a readable replica is at least as good. It uses only p.Storage and p.Leases.
func IsSuperseded(p *View, v *storage.Volume, node string) bool {
	if !p.mayHaveData(v, node) {
		return true
	}
	c := &v.Config
	mine := p.replicaData(c, node)
	return slices.ContainsFunc(c.Members(), func(n string) bool {
		h := p.replicaData(c, n)
		asNew := h.newer(mine) || h.freshness == behind && h.since == mine.since
		return n != node && p.isReadable(c, n) && asNew && !h.mixed && !h.blank
	})
}

// isReadable reports whether the replica on node is open on a healthy disk, and was once complete.
func (p *View) isReadable(c *replica.Config, node string) bool {
	h := p.replicaData(c, node)
	return h.reported && !h.diskFailing && p.wasComplete(c, node)
}

// repairAdvice returns the advice that lets a replica on a failing disk serve again.
func (h replicaData) repairAdvice(node string) string {
	if h.unopened {
		return "mount or repair the disk on " + node
	}
	return "repair the disk on " + node + " and restart clusterd there"
}

// newer reports whether h is known to have more recent data than o.
func (h replicaData) newer(o replicaData) bool {
	switch {
	case o.freshness == unfilled:
		return h.freshness != unfilled
	case h.freshness == unknown && o.freshness != unknown, h.freshness == behind && o.freshness == unknown:
		return false // the order cannot be determined
	case h.freshness != o.freshness:
		return h.freshness < o.freshness
	case h.freshness == behind:
		return h.since > o.since
	case h.freshness == unflushed && h.diskFailing != o.diskFailing:
		return o.diskFailing
	}
	return h.freshness != complete && h.upTo.Compare(o.upTo) > 0
}

// String describes the data that the replica is missing, or returns "" if it is complete. Clients
// of all releases print the text after "lacks" or "is missing".
func (h replicaData) String() string {
	switch {
	case h.freshness == unfilled:
		return "all data that its initial sync has not copied yet"
	case h.mixed:
		return fmt.Sprintf("some of the writes since epoch %d (an interrupted resync left a mixture of old and new blocks)",
			h.since)
	case h.freshness == behind:
		return fmt.Sprintf("the writes since epoch %d", h.since)
	case h.freshness == unknown:
		return "an unknown amount of data (its disk was rolled back or its metadata is lost)"
	case h.freshness == unflushed:
		return "any unflushed writes that were lost in a power failure or a failed flush"
	}
	return ""
}

// NewerReplicas returns the nodes whose replicas are known to be newer than the replica on node,
// best first. running is the subset of those nodes that are running.
func NewerReplicas(p *View, c *replica.Config, node string) (all, running []string) {
	mine := p.replicaData(c, node)
	known := map[string]replicaData{}
	for _, n := range c.Members() {
		if n == node || !p.wasComplete(c, n) {
			continue
		}
		if h := p.replicaData(c, n); h.newer(mine) {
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
		if known[n].reported {
			running = append(running, n)
		}
	}
	return all, running
}

// fillMissingData fills in the data that each replica of an unserved volume is missing, so that the
// operator can choose between them.
func fillMissingData(p *View, c *replica.Config, a *api.Volume) {
	if len(a.Members) < 2 {
		return
	}
	for i := range a.Members {
		m := &a.Members[i]
		newer, _ := NewerReplicas(p, c, m.Node)
		m.Lacks, m.Newer = p.replicaData(c, m.Node).String(), strings.Join(newer, ",")
	}
}

// NewestReplica returns the node whose replica should be promoted if the others do not return. That
// is node itself, unless a running replica is known to be newer.
func NewestReplica(p *View, c *replica.Config, node string) string {
	if _, running := NewerReplicas(p, c, node); len(running) > 0 {
		return running[0]
	}
	return node
}

// RefuseUnreported refuses to promote the replica on node while another in-sync replica is on a
// running node but has not reported its state yet. That happens while the storage worker is
// starting or opening the replica. The operator can discard that replica's data only by naming its
// node in givenUp.
func RefuseUnreported(p *View, name string, c *replica.Config, node string, givenUp []string) error {
	for _, n := range c.ISR {
		r := p.reportOf(n, c.UUID)
		if n == node || p.Leases[n].Left <= 0 || r.Shut() || r != nil && r.Replica != nil || slices.Contains(givenUp, n) {
			continue
		}
		return api.Errorf(api.CodeRefused, advice.Run("volume status %s", name),
			"force-promote volume %s: %s is running but has not reported the state of its replica yet, which may be newer. "+
				"Wait for the report, or add %s to discard any writes that only that replica has",
			name, n, "--give-up "+advice.Quote(n))
	}
	return nil
}

// RefuseUnfilled refuses to promote a replica that was created for a resync that has not finished.
func RefuseUnfilled(p *View, name string, c *replica.Config, node string) error {
	if p.replicaData(c, node).freshness != unfilled {
		return nil
	}
	return api.Errorf(api.CodeRefused, "clusteradm volume adopt",
		"force-promote volume %s: the replica on %s never completed its initial sync, so hosts would read zeros. "+
			"Promote another replica, or look for a set-aside replica to adopt as a new volume", name, node)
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
	look := advice.Run("volume status %s", name)
	if h := p.replicaData(c, node); h.diskFailing {
		return api.Errorf(api.CodeRefused, look,
			"force-promote volume %s: the disk of the replica on %s is failing. First %s; "+
				"a complete replica then resumes service automatically",
			name, node, h.repairAdvice(node))
	}
	_, running := NewerReplicas(p, c, node)
	running = slices.DeleteFunc(running, func(n string) bool { return slices.Contains(givenUp, n) })
	if len(running) == 0 {
		return nil
	}
	better, next := strings.Join(running, " and "), forcePromoteCommand(name, running[0])
	if p.replicaData(c, running[0]).diskFailing {
		next = look // status shows what to repair
	}
	return api.Errorf(api.CodeRefused, next,
		"force-promote volume %s: the replica on %s is newer than the replica on %s, which is missing %s. "+
			"Add --give-up %s to discard the writes that only the newer replica has",
		name, better, node, p.replicaData(c, node), strings.Join(running, ","))
}
