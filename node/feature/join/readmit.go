package join

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// Denied handles a refused lease renewal by requesting admission in the background. At most one
// request is in progress at a time.
func (jo *Joins) Denied(d lease.Denial) {
	if d.Code == lease.Clone { // a clone's clean proof would complete the fence of the original
		jo.handleAdmissionResult(api.Errorf(api.CodeExists, powerOffCloneHint, "%s", d.Why))
		return
	}
	jo.mu.Lock()
	busy := jo.mu.asking
	if !busy {
		jo.mu.refusedIn = d.Epoch // any proof made from now on is newer than this epoch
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
		jo.Log.Warn("the leader refused to renew this node's lease", zap.String("code", string(d.Code)),
			zap.String("why", d.Why))
	}
	jo.Go(func() {
		defer func() {
			jo.mu.Lock()
			jo.mu.asking = false
			jo.mu.Unlock()
		}()
		if err := jo.askAdmission(); jo.handleAdmissionResult(err) {
			time.Sleep(200 * time.Millisecond)
		}
	})
}

// askAdmission requests that the leader readmit this node.
func (jo *Joins) askAdmission() error {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	stop := context.AfterFunc(jo.Context, cancel)
	defer stop()
	q := jo.inspectSelf()
	if jo.member.StoppedCleanly() && len(q.Proof.Checked) > 0 {
		q.Proof.Checked = append(q.Proof.Checked, plannedCheck)
	}
	var errs []error
	who, us := jo.Leader()
	if us {
		a, err := jo.admitNode(ctx, q)
		if err != nil {
			return err
		}
		return jo.adoptIncarnation(a)
	}
	for _, w := range append([]localnode.Peer{who}, jo.Peers()...) {
		if w.API == "" {
			continue
		}
		a, err := jo.admitRequest(q).Send(ctx, jo.Client(w))
		if err == nil {
			return jo.adoptIncarnation(a)
		}
		errs = append(errs, fmt.Errorf("%s: %w", w.Name, err))
		if c := api.AsError(err).Code; c == api.CodeRefused || c == api.CodeExists {
			return err // the leader has refused; other peers would only wait for a leader
		}
	}
	return errors.Join(errs...)
}

// inspectSelf inspects what this node's kernel still holds and returns the result as an admission
// request.
func (jo *Joins) inspectSelf() admission {
	id := jo.Identity.Get()
	return inspect(jo.Config, id.Node, id.Incarnation, jo.Boot, jo.targets())
}

// targets returns the IQNs of the targets to which this node must have no session, and the imported
// WWIDs for which it must have no multipath map.
func (jo *Joins) targets() map[string]bool {
	iqns := map[string]bool{}
	jo.Cluster().Read(func(v machines.View) {
		for iqn := range v.Storage.State().Targets {
			iqns[iqn] = true
		}
		for _, volume := range v.Storage.Shared().Volumes {
			if volume.Identity.Imported {
				iqns[volume.Identity.WWID()] = true
			}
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
	if q.Proof, err = kernelstate.VerifyNodeClean(cfg, bootID, iqns); err != nil {
		q.Proof, q.ProofError = kernelstate.Proof{}, err.Error()
	}
	return q
}

// adoptIncarnation adopts the incarnation that the leader has assigned to this node.
func (jo *Joins) adoptIncarnation(a admitted) error {
	if err := jo.Identity.Admitted(a.Incarnation); err != nil {
		return err
	}
	if len(jo.Standing.Get().Targets) > 0 {
		if err := jo.Standing.Update(func(s *voters.QuorumState) { s.Targets = nil }); err != nil {
			return err
		}
	}
	jo.Log.Info("node admitted to the cluster", zap.Uint64("incarnation", a.Incarnation))
	jo.reopenIfClone()
	return nil
}

// reopenIfClone reopens the Raft log on a node that was refused as a clone and is now a member.
func (jo *Joins) reopenIfClone() {
	jo.adm.mu.Lock()
	withdrawn := jo.adm.withdrawn
	jo.adm.mu.Unlock()
	if withdrawn {
		jo.Go(jo.member.Reopen) // the caller may hold the lock that Reopen takes
	}
}

// handleAdmissionResult processes the result of this node's admission request and reports whether
// the request failed.
func (jo *Joins) handleAdmissionResult(err error) bool {
	if jo.adm.notAdmitted(err, jo.Clock.Wall()) {
		jo.Log.Warn("this node was not admitted to the cluster", zap.Error(err))
	}
	if err != nil && api.AsError(err).Code == api.CodeExists {
		jo.withdrawAsClone()
	}
	return err != nil
}

// withdrawAsClone stops this node's participation in Raft, where it would cast a second vote under
// the name of the machine that it was cloned from. If the node is admitted later, it reopens the
// Raft log.
func (jo *Joins) withdrawAsClone() {
	jo.adm.mu.Lock()
	was := jo.adm.withdrawn
	jo.adm.withdrawn = true
	jo.adm.mu.Unlock()
	if was {
		return
	}
	if err := jo.Raft.Shut(); err != nil {
		jo.Log.Error("this machine is a clone of another node, but cannot withdraw from Raft", zap.Error(err))
	}
}

// notAdmitted records why this node is not admitted, or nil if it is. It reports whether the error
// should be logged. A waiting node retries several times a second, so the same error is logged once
// a minute.
func (a *admissions) notAdmitted(err error, now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	again := err != nil && a.refused != nil && err.Error() == a.refused.Error() && now.Sub(a.loggedAt) < time.Minute
	a.refused = err
	if err == nil || again {
		return false
	}
	a.loggedAt = now
	return true
}

// An evicted node proves that its kernel is clean by inspecting itself, and the request with the
// proof may be in transit for seconds. If the leader that refused the lease did not yet know of
// another leader's decision, the inspection may even predate the eviction: the host mounts a
// filesystem, is evicted, and then its old proof arrives. A proof therefore carries the epoch of
// the leader that refused the lease before the inspection.

// admitRequest returns the request for the admission q with the epoch of the last lease refusal, for a
// proof that was made after that refusal. The epoch is 0 after a refusal by an older release, or not by a leader.
func (jo *Joins) admitRequest(q admission) api.Request[admitted] {
	jo.mu.Lock()
	defer jo.mu.Unlock()
	return routeAdmit.With(admissionRequest{Epoch: jo.mu.refusedIn, Body: q})
}

// predates returns an explanation if a proof from epoch is older than the eviction of rec, and ""
// otherwise. A node inspects itself again for each retry.
func predates(epoch uint64, rec *members.Record) string {
	if epoch == 0 || epoch >= rec.EvictEpoch {
		return ""
	}
	return fmt.Sprintf("the node checked its kernel state in epoch %d, but was evicted in epoch %d and may have "+
		"mounted a filesystem in between",
		epoch, rec.EvictEpoch)
}
