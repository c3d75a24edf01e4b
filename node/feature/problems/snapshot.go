// Package problems follows the problems of status over time, and lets operators acknowledge them.
package problems

import (
	"slices"
	"strconv"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// Ref identifies one problem of one object. It is part of the stored format.
type Ref struct {
	Code api.ProblemCode `json:"code"`
	Kind string          `json:"kind"`
	Name string          `json:"name,omitempty"`
	// ID distinguishes the object from other objects that had or will have the same name. It is
	// the UUID of a volume or the index of a node, and is empty for other kinds.
	ID string `json:"id,omitempty"`
}

// Key returns a text that is equal for the same problem of the same object, even after the object
// was renamed.
func (r Ref) Key() string { return string(r.Code) + " " + r.object() }

func (r Ref) object() string {
	if r.ID != "" {
		return r.Kind + "#" + r.ID
	}
	return r.Kind + "/" + r.Name
}

// Snapshot is an index of the problems and the advice in one status, including the acknowledged
// entries.
type Snapshot struct {
	// Status is the document that the snapshot was built from.
	Status api.Status
	// Settled reports that the status comes from a leader that has led long enough to have the
	// reports of all running nodes. In any other status, a problem may be missing or spurious.
	Settled bool

	keys     []string // in the order of the status
	problems map[string][]api.Problem
	worst    map[string]api.Health // by Ref.object
	volumes  map[string]*api.Volume
	byUUID   map[string]*api.Volume
	nodes    map[string]members.Record
	offline  map[string]bool // by Ref.ID of the node
	services map[string]uint64
}

// NewSnapshot indexes the status s. It reads the identities of nodes and services from v. The
// argument settled is true if this node has been the leader for several lease periods.
func NewSnapshot(s api.Status, v machines.View, settled bool) *Snapshot {
	nodes := map[string]members.Record{}
	for _, n := range s.Nodes {
		if r, ok := v.Members.Get(n.Name); ok {
			nodes[n.Name] = r
		}
	}
	services := map[string]uint64{}
	if slices.ContainsFunc(entries(&s), func(p api.Problem) bool { return p.Kind == "service" }) {
		for name, x := range v.Services.State().Services {
			services[name] = x.Version
		}
	}
	return index(s, nodes, services, settled)
}

func entries(s *api.Status) []api.Problem { return slices.Concat(s.Problems, s.Advice, s.Acknowledged) }

func index(s api.Status, nodes map[string]members.Record, services map[string]uint64, settled bool) *Snapshot {
	sn := &Snapshot{Status: s, Settled: settled && !s.Stale && s.Health != api.HealthNoQuorum,
		problems: map[string][]api.Problem{}, worst: map[string]api.Health{}, volumes: map[string]*api.Volume{},
		byUUID: map[string]*api.Volume{}, nodes: nodes, offline: map[string]bool{}, services: services}
	for i := range s.Volumes {
		v := &s.Volumes[i]
		sn.volumes[v.Name], sn.byUUID[v.UUID] = v, v
	}
	for _, n := range s.Nodes {
		sn.offline[strconv.Itoa(nodes[n.Name].Index)] = n.State != api.NodeOnline && n.State != api.NodeLeft
	}
	for _, p := range entries(&s) {
		r := sn.Ref(p)
		key := r.Key()
		if sn.problems[key] == nil {
			sn.keys = append(sn.keys, key)
		}
		sn.problems[key] = append(sn.problems[key], p)
		if status.Worse(p.Severity, sn.worst[r.object()]) {
			sn.worst[r.object()] = p.Severity
		}
	}
	return sn
}

// Ref returns the identity of a problem in the snapshot.
func (sn *Snapshot) Ref(p api.Problem) Ref {
	r := Ref{Code: p.Code, Kind: p.Kind, Name: p.Name}
	switch p.Kind {
	case "volume", "disk":
		if v := sn.volumes[p.Name]; v != nil {
			r.ID = v.UUID
		}
	case "node":
		if n, ok := sn.nodes[p.Name]; ok {
			r.ID = strconv.Itoa(n.Index)
		}
	}
	return r
}

// Keys returns the keys of all problems, in the order of the status.
func (sn *Snapshot) Keys() []string { return sn.keys }

// Get returns the entries of the status that have the given key. An object can have several
// problems with one code, for example a node with two workers that are down.
func (sn *Snapshot) Get(key string) []api.Problem { return sn.problems[key] }

// hiddenBy lists, for a problem code, the codes that status reports instead when the object gets
// worse.
var hiddenBy = map[api.ProblemCode][]api.ProblemCode{
	api.ProblemNodeVolumeDiskFilling: {api.ProblemNodeVolumeDiskFull, api.ProblemNodeDataDirFull},
	api.ProblemNodeVolumeDiskFull:    {api.ProblemNodeDataDirFull},
	api.ProblemNodeDataDirFilling:    {api.ProblemNodeDataDirFull},
	api.ProblemNodeWorkerError:       {api.ProblemNodeWorkerDown},
	api.ProblemNodeWorkerNotServing:  {api.ProblemNodeWorkerDown, api.ProblemNodeWorkerError},
	api.ProblemCredentialExpiring:    {api.ProblemCredentialExpired},
}

// hidden reports whether the object of r has a problem that status reports instead of r.
func (sn *Snapshot) hidden(r Ref) bool {
	return slices.ContainsFunc(hiddenBy[r.Code], func(code api.ProblemCode) bool {
		r.Code = code
		return sn.problems[r.Key()] != nil
	})
}

// Cleared reports whether a problem that had the given severity is known to be over. The absence
// of a problem does not prove that, because status omits the lesser problems of an object that is
// down.
func (sn *Snapshot) Cleared(r Ref, severity api.Health) bool {
	switch v := sn.byUUID[r.ID]; {
	case !sn.Settled || sn.problems[r.Key()] != nil || sn.hidden(r):
		return false
	case r.Kind == "cluster": // the problems of the cluster are independent of each other
		return true
	case r.Kind == "node":
		return !sn.offline[r.ID]
	case r.Code == api.ProblemVolumeSingleReplica && v != nil && len(v.Replicas) == 1 && v.Health != api.HealthOK:
		return false
	case r.Code == api.ProblemVolumeSingleReplica && v != nil && movesOnlyReplica(v):
		return false
	case r.Code == api.ProblemVolumeChecksumErrors && v != nil && v.Checksums != nil && v.Checksums.Damaged > 0:
		return false
	case sn.worst[r.object()] == api.HealthFaulted: // the object is still down, for another reason
		return false
	}
	return !status.Worse(sn.worst[r.object()], severity)
}

// movesOnlyReplica reports whether a volume has a second replica only until that replica has
// replaced the first one.
func movesOnlyReplica(v *api.Volume) bool {
	return len(v.Members) == 2 && slices.ContainsFunc(v.Members, func(r api.Replica) bool { return r.Replaces != "" })
}
