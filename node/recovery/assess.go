// Package recovery decides which copy of a volume is the best, which may be promoted, and which may be erased.
//
// The commands, status and the replica simulator all ask this package, so status never advises a command that
// would be refused. There are two kinds of evidence. Assess compares the volume's record with the reports of the
// running replicas. Choose is for a record that cannot be trusted, and compares the replicas' metadata files. The
// package uses no clock, files or sockets.
package recovery

import (
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/block/replica"
	"github.com/blockhouse-san/blockhouse/block/replica/core"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Node is what the leader knows about a node and its replica of one volume.
type Node struct {
	// Online is set while the node holds a lease.
	Online bool
	// Dead is set if no storage worker is running on the node. Reset is also set if a power fence or an operator
	// has confirmed that, and the node has not returned.
	Dead, Reset bool
	// Report is nil unless the node is online and its running worker has reported on the replica.
	Report *ipc.VolumeReport
}

// Evidence returns what is known about a node.
type Evidence func(node string) Node

// Assessment answers the questions about the replicas of one volume.
type Assessment struct {
	volume   *storage.Volume
	config   *replica.Config
	evidence Evidence
}

// Assess returns the assessment of the volume with the record v.
func Assess(v *storage.Volume, e Evidence) Assessment { return Assessment{v, &v.Config, e} }

// Freshness classifies a replica by the data that it may be missing. A lower value is better.
type Freshness int

// These are the values of Freshness.
const (
	Complete  Freshness = iota // in sync, with no sign of data loss
	Unflushed                  // in sync, but may have lost unflushed writes
	Unknown                    // its disk was rolled back, or its metadata is lost
	Behind                     // it left the in-sync set
	Unfilled                   // it was created for a resync that has not finished
)

// Data holds what is known about the data of one replica.
type Data struct {
	Freshness   Freshness
	Reported    bool // its node is running and has reported on it
	DiskFailing bool // its disk is failing, so it cannot serve until it is repaired

	upTo     core.LSN // for Unflushed and Unknown: it has all writes up to here
	since    uint64   // for Behind: the epoch in which it left the in-sync set
	mixed    bool     // a resync was interrupted, so it mixes old and new blocks
	blank    bool     // for Behind: its disk was rolled back, or its metadata is lost
	isNew    bool     // for Behind: the record lists it as never having been in sync
	unopened bool     // its disk is missing or failed before it was opened
}

// Data returns what is known about the data of the replica on node.
func (a Assessment) Data(node string) (d Data) {
	r := a.evidence(node).Report
	st := &replica.State{}
	if isOpen(r) {
		st = r.Replica
	}
	d.unopened = r.Shut()
	d.Reported, d.DiskFailing, d.upTo = d.unopened || isOpen(r), d.unopened || st.Failed, st.Commit
	switch o := a.config.Other(node); {
	case r != nil && r.Unfilled:
		d.Freshness = Unfilled
	case o != nil:
		d.Freshness, d.since, d.mixed, d.blank = Behind, o.Since, st.Partial, st.Blank
		d.isNew = o.State == core.NewCopy
	case st.Blank:
		d.Freshness = Unknown
	case st.Suspect:
		d.Freshness = Unflushed
	}
	return d
}

func isOpen(r *ipc.VolumeReport) bool { return r != nil && r.Replica != nil }

// isIntact reports whether the replica on node is open, has known contents and is on a working disk.
func (a Assessment) isIntact(node string) bool {
	r := a.evidence(node).Report
	return isOpen(r) && !r.Unfilled && !r.Replica.Blank && !r.Replica.Partial && !r.Replica.Failed
}

func (d Data) wasComplete() bool { return !d.isNew && d.Freshness != Unfilled }

// isReadable reports whether the replica is open on a healthy disk, and was once complete.
func (d Data) isReadable() bool { return d.Reported && !d.DiskFailing && d.wasComplete() }

// newer reports whether d is known to have more recent data than o.
func (d Data) newer(o Data) bool {
	switch {
	case o.Freshness == Unfilled:
		return d.Freshness != Unfilled
	case d.Freshness == Unknown && o.Freshness != Unknown, d.Freshness == Behind && o.Freshness == Unknown:
		return false // the order cannot be determined
	case d.Freshness != o.Freshness:
		return d.Freshness < o.Freshness
	case d.Freshness == Behind:
		return d.since > o.since
	case d.Freshness == Unflushed && d.DiskFailing != o.DiskFailing:
		return o.DiskFailing
	}
	return d.Freshness != Complete && d.upTo.Compare(o.upTo) > 0
}

// String describes the data that the replica is missing, or returns "" if it is complete. Clients
// of all releases print the text after "lacks" or "is missing".
func (d Data) String() string {
	switch {
	case d.Freshness == Unfilled:
		return "all data that its initial sync has not copied yet"
	case d.mixed:
		return fmt.Sprintf("some of the writes since epoch %d (an interrupted resync left a mixture of old and new blocks)",
			d.since)
	case d.Freshness == Behind:
		return fmt.Sprintf("the writes since epoch %d", d.since)
	case d.Freshness == Unknown:
		return "an unknown amount of data (its disk was rolled back or its metadata is lost)"
	case d.Freshness == Unflushed:
		return "any unflushed writes that were lost in a power failure or a failed flush"
	}
	return ""
}

// RepairAdvice returns the advice that lets a replica on a failing disk serve again.
func (d Data) RepairAdvice(node string) string {
	if d.unopened {
		return "mount or repair the disk on " + node
	}
	return "repair the disk on " + node + " and restart clusterd there"
}

// WasComplete reports whether the replica on node has, or once had, all data of the volume.
func (a Assessment) WasComplete(node string) bool { return a.Data(node).wasComplete() }

// MayHaveData reports whether the replica on node was once complete, or may have been although the record
// lists it as new. A forced promotion records the other replicas as new, but they keep their data until the
// resync. After a forced quorum, a new replica may have been filled in the discarded history.
func (a Assessment) MayHaveData(node string) bool {
	d, forced := a.Data(node), a.volume.Forced
	overruled := forced != nil && d.since == forced.Epoch
	return d.Freshness != Unfilled && (overruled || a.config.RolledBack() || d.wasComplete())
}

// Best returns the running node that has the newest replica on a healthy disk, or "" if there is none.
func (a Assessment) Best() (best string) {
	var newest Data
	for _, n := range a.config.Members() {
		if d := a.Data(n); d.isReadable() && (best == "" || d.newer(newest)) {
			best, newest = n, d
		}
	}
	return best
}

// Newer returns the nodes whose replicas are known to be newer than the replica on node, best first. running is
// the subset of those nodes that are running.
func (a Assessment) Newer(node string) (all, running []string) {
	mine := a.Data(node)
	all = slices.DeleteFunc(a.config.Members(), func(n string) bool {
		d := a.Data(n)
		return n == node || !d.wasComplete() || !d.newer(mine)
	})
	slices.SortStableFunc(all, func(x, y string) int {
		switch {
		case a.Data(x).newer(a.Data(y)):
			return -1
		case a.Data(y).newer(a.Data(x)):
			return 1
		}
		return 0
	})
	return all, slices.DeleteFunc(slices.Clone(all), func(n string) bool { return !a.Data(n).Reported })
}

// States groups the in-sync replicas of a volume.
type States struct {
	Dead     []string // no process that could serve is running on the node
	Silent   []string // the node has no lease, so its state is unknown
	Unopened []string // the node is running but cannot open the replica
	Waiting  []string // the replica is running but suspended
	Able     []string // the replica is running and may serve
}

// States classifies the in-sync replicas.
func (a Assessment) States() (x States) {
	for _, n := range a.config.ISR {
		in := &x.Able
		switch e := a.evidence(n); {
		case e.Dead:
			in = &x.Dead
		case !e.Online:
			in = &x.Silent
		case e.Report.Shut():
			in = &x.Unopened
		case isOpen(e.Report) && e.Report.Replica.Role == core.Suspended:
			in = &x.Waiting
		}
		*in = append(*in, n)
	}
	return x
}

// Stuck reports whether some in-sync replicas are on running nodes but none of them may serve.
func (x States) Stuck() bool { return len(x.Able) == 0 && len(x.Waiting)+len(x.Unopened) > 0 }

// KeepsWaiting reports whether a request gives up only replicas that are not waiting. It must then not end in a
// forced promotion, which would set aside replicas that the operator has not given up.
func (x States) KeepsWaiting(givenUp []string) bool {
	return len(givenUp)+len(x.Dead)+len(x.Unopened) > 0 &&
		!slices.ContainsFunc(x.Waiting, func(n string) bool { return slices.Contains(givenUp, n) })
}
