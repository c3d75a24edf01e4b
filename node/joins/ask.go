package joins

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/host"
	"github.com/blockhouse-san/blockhouse/node/kernel"
	"github.com/blockhouse-san/blockhouse/node/lease"
	"github.com/blockhouse-san/blockhouse/node/quorum"
)

// Denied asks for admission, in the background and once at a time.
func (jo *Joins) Denied(d lease.Denial) {
	if d.Code == lease.Clone { // its proof of a clean kernel would close the fence of the original
		jo.heardAnswer(api.Errorf(api.CodeExists, switchCopyOff, "%s", d.Why))
		return
	}
	jo.mu.Lock()
	busy := jo.mu.asking
	if !busy {
		jo.mu.refusedIn = d.Epoch // what is proved from now on is newer
	}
	jo.mu.asking = true
	known := jo.mu.denied == d.Why
	if !busy {
		jo.mu.denied = d.Why
	}
	jo.mu.Unlock()
	if busy {
		return
	}
	if !known {
		jo.Log.Warn("the leader renews no lease for this node", zap.String("code", string(d.Code)), zap.String("why", d.Why))
	}
	jo.Go(func() {
		defer func() {
			jo.mu.Lock()
			jo.mu.asking = false
			jo.mu.Unlock()
		}()
		if err := jo.askAdmission(); jo.heardAnswer(err) {
			time.Sleep(200 * time.Millisecond)
		}
	})
}

// askAdmission asks the leader to make this node a member again.
func (jo *Joins) askAdmission() error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	stop := context.AfterFunc(jo.Context, cancel)
	defer stop()
	q := jo.looked()
	if jo.Stopped() && len(q.Proof.Checked) > 0 {
		q.Proof.Checked = append(q.Proof.Checked, plannedCheck)
	}
	var errs []error
	who, us := jo.Leader()
	if us {
		a, err := jo.admitNode(ctx, q)
		if err != nil {
			return err
		}
		return jo.isAdmitted(a)
	}
	for _, w := range append([]host.Peer{who}, jo.Peers()...) {
		if w.API == "" {
			continue
		}
		a, err := api.Post[admitted](ctx, jo.Client(w), jo.datedAdmit(), q)
		if err == nil {
			return jo.isAdmitted(a)
		}
		errs = append(errs, fmt.Errorf("%s: %w", w.Name, err))
		if c := api.AsError(err).Code; c == api.CodeRefused || c == api.CodeExists {
			return err // a leader has spoken; the others would only wait for one
		}
	}
	return errors.Join(errs...)
}

// looked is what this node says of itself, and of what its kernel holds.
func (jo *Joins) looked() admission {
	id := jo.ID.Get()
	return inspect(jo.Config, id.Node, id.Incarnation, jo.BootID, jo.targets())
}

// targets returns the IQNs of the targets to which this node must have no session.
func (jo *Joins) targets() map[string]bool {
	iqns := map[string]bool{}
	jo.Cluster().Read(func(v machines.View) {
		for iqn := range v.Storage.State().Targets {
			iqns[iqn] = true
		}
	})
	for _, iqn := range jo.Standing.Get().Targets {
		iqns[iqn] = true
	}
	return iqns
}

// inspect returns the identity of this node together with a proof of what it still holds.
func inspect(cfg config.Config, node string, incarnation uint64, bootID string, iqns map[string]bool) admission {
	q := admission{Node: node, BootID: bootID, Format: machines.Format, Incarnation: incarnation}
	var err error
	if q.Proof, err = kernel.ProveGone(cfg, bootID, iqns); err != nil {
		q.Proof, q.ProofError = kernel.Proof{}, err.Error()
	}
	return q
}

// isAdmitted takes up the life that the leader gave to this node.
func (jo *Joins) isAdmitted(a admitted) error {
	if err := jo.ID.Admitted(a.Incarnation); err != nil {
		return err
	}
	if len(jo.Standing.Get().Targets) > 0 {
		if err := jo.Standing.Update(func(s *quorum.Standing) { s.Targets = nil }); err != nil {
			return err
		}
	}
	jo.Log.Info("admitted", zap.Uint64("incarnation", a.Incarnation))
	jo.reopenIfCopy()
	return nil
}

// reopenIfCopy opens the Raft log again on a node that was refused as a copy and is a member now.
func (jo *Joins) reopenIfCopy() {
	jo.adm.mu.Lock()
	copied := jo.adm.copied
	jo.adm.mu.Unlock()
	if copied {
		jo.Go(jo.Anew) // the caller may hold the lock that Anew takes
	}
}

// heardAnswer is what becomes of this node's request to be admitted. It tells whether it
// was refused.
func (jo *Joins) heardAnswer(err error) bool {
	if jo.adm.notAdmitted(err, jo.Clock.Wall()) {
		jo.Log.Warn("not admitted", zap.Error(err))
	}
	if err != nil && api.AsError(err).Code == api.CodeExists {
		jo.beCopy()
	}
	return err != nil
}

// beCopy takes this node out of the log, in which it would vote a second time in the name
// of the machine whose data it has. Should it be admitted after all, it opens the log anew.
func (jo *Joins) beCopy() {
	jo.adm.mu.Lock()
	was := jo.adm.copied
	jo.adm.copied = true
	jo.adm.mu.Unlock()
	if was {
		return
	}
	if err := jo.Raft.Shut(); err != nil {
		jo.Log.Error("cannot leave the log to the machine that this one is a copy of", zap.Error(err))
	}
}

// notAdmitted notes why this node is not let in, nil when it is. It tells whether that is
// worth a line in the log: a node that waits asks several times a second.
func (a *admissions) notAdmitted(err error, now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	again := err != nil && a.refused != nil && err.Error() == a.refused.Error() && now.Sub(a.told) < time.Minute
	a.refused = err
	if err == nil || again {
		return false
	}
	a.told = now
	return true
}

// A kernel that is evicted proves that it is clean by a look at itself, and the request that
// carries the proof may be on its way for seconds. Where the leader that refused the lease
// did not know yet what another one had decided, the look may even be older than the
// eviction: the host mounted a filesystem, was evicted, and then its old word arrives. So
// a proof names the epoch in which the leader was who refused the lease before the look.

// epochParam is where a request for admission names it. It is no field of the body: older
// leaders refuse fields that they do not know.
const epochParam = "epoch"

// datedAdmit is PathAdmit for a proof that was made after the last refusal of a lease.
func (jo *Joins) datedAdmit() string {
	jo.mu.Lock()
	defer jo.mu.Unlock()
	if jo.mu.refusedIn == 0 {
		return PathAdmit // by an older leader, or not by one
	}
	return datedPath(PathAdmit, jo.mu.refusedIn)
}

func datedPath(path string, epoch uint64) string {
	return path + "?" + url.Values{epochParam: {strconv.FormatUint(epoch, 10)}}.Encode()
}

// proofEpoch is what datedAdmit named; 0: nothing.
func proofEpoch(r *http.Request) uint64 {
	e, err := strconv.ParseUint(r.URL.Query().Get(epochParam), 10, 64)
	if err != nil {
		return 0
	}
	return e
}

// predates says what is wrong with a proof of an epoch before the eviction of rec, "" if
// nothing is. A node that asks again has looked again.
func predates(epoch uint64, rec *members.Record) string {
	if epoch == 0 || epoch >= rec.EvictEpoch {
		return ""
	}
	return fmt.Sprintf("the proof is of epoch %d, and it was evicted in epoch %d: it may have mounted something in between",
		epoch, rec.EvictEpoch)
}
