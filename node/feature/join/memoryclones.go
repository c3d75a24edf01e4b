package join

import (
	"context"
	"fmt"
	"maps"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// A virtual machine that is cloned with its memory has the boot ID of the original, so only the
// address distinguishes the two (SAFETY §3.23). A renewal from an address other than the recorded
// one is attributed to a second kernel, whose ID consists of the boot ID, cloneMark and the
// address. That kernel is a clone if the recorded address keeps renewing. Otherwise the node has
// moved.

const (
	cloneMark         = "@"
	powerOffCloneHint = "power off one of the two machines; to use a clone as a separate node, " +
		"give it an empty data_dir and another name"
)

// cloneID returns the ID of the kernel that sent r if that kernel may be a clone of rec, or "".
func cloneID(rec *members.Record, r *lease.Renewal) string {
	if at := r.Addresses.API; r.BootID == rec.BootID && at != "" && at != rec.Addresses.API {
		return r.BootID + cloneMark + at
	}
	return ""
}

// renewed records a request for a lease.
func (a *admissions) renewed(rec *members.Record, r *lease.Renewal, now env.Boot) {
	if id := cloneID(rec, r); id != "" {
		a.noteRequest(r.Node, id, r.Addresses.API, now)
		return
	}
	a.noteRequest(r.Node, r.BootID, r.Addresses.API, now)
	a.mu.Lock()
	defer a.mu.Unlock()
	v := a.boots[r.Node][r.BootID]
	v.restarts = r.Stay
	a.boots[r.Node][r.BootID] = v
	delete(a.boots[r.Node], r.BootID+cloneMark+r.Addresses.API) // the record has followed a move
}

// forgetClones forgets the clones of a node that begins a new incarnation. The machine that was
// admitted may be the former clone.
func (a *admissions) forgetClones(node string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.boots[node], func(id string, _ bootActivity) bool { return strings.Contains(id, cloneMark) })
}

// Screen implements lease.Granter.Screen. It holds back a renewal from a new address until the
// recorded address has been silent for half a lease, and refuses the renewals of a clone. It also
// refuses a node whose version is too old.
func (jo *Joins) Screen(r lease.Renewal) (pass bool, no *lease.Denial) {
	if err := jo.refuseVersion(r.Node, r.Format); err != nil {
		return false, &lease.Denial{Seq: r.Seq, Code: lease.Admit, Why: api.AsError(err).Message}
	}
	rec, known := jo.Record(r.Node)
	id := cloneID(&rec, &r)
	if !known || id == "" || !rec.Active() && rec.Status != members.Evicted || mutation.Off(mutation.CloneGetsNoLease) {
		return true, nil
	}
	silence := jo.Config.Times().TTL / 2
	original, isClone := jo.adm.runsConcurrently(r.Node, rec.BootID, id, silence)
	if !isClone && jo.knownClone(&rec) != id {
		return original.restarts || min(jo.Clock.Now().Sub(original.last), jo.Table.TimeAsLeader()) >= silence, nil
	}
	return false, &lease.Denial{Seq: r.Seq, Code: lease.Clone, Why: fmt.Sprintf(
		"another machine is running as node %s at %s with the same boot ID; this machine is a clone of that running "+
			"virtual machine", r.Node, rec.Addresses.API)}
}

// recordClones is the leader task that records clones in the Raft log, so that the next leader
// refuses them even if the original is silent.
func (jo *Joins) recordClones(ctx context.Context) {
	clones := map[string]string{}
	jo.adm.mu.Lock()
	for node, voices := range jo.adm.boots {
		for id, v := range voices {
			if v.clone && strings.Contains(id, cloneMark) && jo.Clock.Now().Sub(v.last) < jo.Config.Times().TTL {
				clones[node] = max(clones[node], id) // only one can be recorded, and the choice must be stable
			}
		}
	}
	jo.adm.mu.Unlock()
	for node, id := range clones {
		if rec, known := jo.Record(node); known {
			jo.recordClone(ctx, &rec, id)
		}
	}
}

// MayBeClone reports whether the leader has refused this machine as a clone, or has not recorded
// its address. A clone has no other way to detect that it is not the member.
func (jo *Joins) MayBeClone() bool {
	rec, known := jo.Record(jo.Self().Node)
	jo.adm.mu.Lock()
	withdrawn := jo.adm.withdrawn
	jo.adm.mu.Unlock()
	return withdrawn || known && jo.CaughtUp() && rec.Addresses.API != jo.member.Advertised().API
}
