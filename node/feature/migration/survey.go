package migration

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature/quorum"
)

// surveyTime is how long the other members have to respond.
const surveyTime = 3 * time.Second

// response is what a running member has said about itself.
type response struct {
	// Report of an old node has only what its status shows. The status of release 0.1.0 has no formats.
	Report
	// old is set if the node does not know PathReport, which every version with a Gate serves.
	old bool
	// quorate is set if an old node has a leader, so that its cluster is running.
	quorate bool
	// newKeys is set if the node has keys that replaced those of this node.
	newKeys bool
}

// survey queries the peers, and returns the responses by node name.
func survey(ctx context.Context, probe *quorum.Prober, peers []localnode.Peer) map[string]response {
	ctx, cancel := context.WithTimeout(ctx, surveyTime)
	defer cancel()
	defer probe.Close() // a peer may be another process by the next survey
	return localnode.AskAll(peers, func(p localnode.Peer) (r response, err error) {
		a, err := probe.Get(ctx, p, RouteReport.Route, &r.Report)
		r.newKeys = a.NewKeys
		if err != nil {
			return r, err
		}
		if a.Refusal == nil {
			return r, nil
		}
		// A peer that has missed a key rotation cannot take part with any version. Neither can a waiting
		// node that rejects the certificate of this one, for example because its clock is wrong.
		if e, byPeer := errors.AsType[*api.Error](a.Refusal); !byPeer || e.Code == api.CodeNoQuorum {
			return r, a.Refusal
		}
		var s struct {
			Version string
			Format  api.Format
			Quorum  struct{ Leader string }
		}
		_, err = probe.Get(ctx, p, api.RouteGetStatus.Route, &s)
		return response{Report: Report{Version: s.Version, Known: s.Format.Known, Format: s.Format.InForce},
			old: true, quorate: s.Quorum.Leader != ""}, err
	})
}

// verdict is the conclusion from a survey.
type verdict struct {
	// running and absent list the members that prevent the migration, because they run an older version or
	// do not respond.
	running, absent []string
	// required is the cluster format that this node must require of its Raft peers if it passes.
	required uint32
}

func (v verdict) passes() bool { return len(v.running)+len(v.absent) == 0 }

// judge decides whether a node may open its Raft log. stopped lists the members that were named as stopped
// on this node.
//
// Each node judges all members in its own log, and takes only the operator's names from the others. So
// a node that has missed a join cannot start the migration for a leader that knows the new member.
func judge(peers []localnode.Peer, stopped []string, responses map[string]response) (v verdict) {
	upToDate := false
	for _, r := range responses {
		stopped = slices.Concat(stopped, r.Stopped)
		if r.Format >= clusterformat.Oldest {
			upToDate, v.required = true, max(v.required, r.Required)
		}
	}
	if upToDate {
		return v // the cluster has left the old format without this node, which only has to catch up
	}
	v.required = clusterformat.Migration
	for _, p := range peers {
		switch r, responds := responses[p.Name]; {
		case r.quorate:
			v.running = append(v.running, p.Name)
		case slices.Contains(stopped, p.Name): // Raft refuses the node if it has started since
		case !responds:
			v.absent = append(v.absent, p.Name)
		case r.old:
			v.running = append(v.running, p.Name)
		}
	}
	return v
}

// laterHistory returns the latest cluster incarnation above life that a peer with the same keys has
// reported, or nil.
func laterHistory(life uint64, responses map[string]response) (later *voters.LaterIncarnation) {
	for node, r := range responses {
		if r.Life > life && !r.newKeys {
			life, later = r.Life, &voters.LaterIncarnation{Node: node, Life: r.Life, Believed: true}
		}
	}
	return later
}
