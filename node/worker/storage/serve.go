package storage

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/iscsi"
	fsmstorage "github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/target"
)

// reconcile brings the replicas, their roles and the target to the state in want.
func (w *worker) reconcile(ctx context.Context, want *desired, gate string) {
	w.resetRejectedRequests()
	r := w.begin(want, gate)
	reset := w.syncVolumes(ctx, want, r)
	w.fenceVictims(ctx, want)
	w.mu.Lock()
	reset = append(reset, w.mu.forget...)
	w.mu.forget = nil
	w.mu.Unlock()
	if len(reset) > 0 {
		hit := map[string]bool{}
		for _, t := range want.storage.Targets {
			for _, l := range t.LUNs {
				if slices.Contains(reset, l.Volume) {
					hit[t.IQN] = true
				}
			}
		}
		// Do not wait for I/O in a stalled disk, so that the other volumes continue.
		w.srv.EndSessions(func(s target.SessionInfo) bool { return hit[s.Target] })
	}
	w.mu.Lock()
	if w.mu.reapply {
		w.mu.reapply, w.applied = false, ""
	}
	w.mu.Unlock()
	if len(w.draining) > 0 {
		w.recordApplied(&target.Config{Targets: w.accepted}, nil, w.srv.Draining())
	}
	cfg, shown, whole, err := w.config(want, r)
	if err == nil {
		if name := w.names.of(&cfg, shown); name != w.applied || w.retryAt <= w.clock.Now() && w.failed {
			err = w.apply(cfg)
			w.recordApplied(&cfg, err, w.srv.Draining())
			busy := unopened(w.srv)
			w.applied, w.failed = name, err != nil || busy != nil
			w.retryAt = w.clock.Now().Add(retryPortal)
			w.emitTargetEvent(want, errors.Join(err, busy))
			if err == nil && len(w.srv.Unopened()) == len(w.ports) { // no host can log in
				err = busy
			}
		} else if w.failed {
			err = w.lastErr
		}
	}
	w.lastErr = err
	if !whole && err == nil && len(w.draining) == 0 {
		w.wake() // apply the rest of the configuration immediately
	}
	if err == nil {
		w.dropVolumes(ctx, want)
	}
	// A disk that waits for its previous host's commands does not hold up the other volumes.
	whole = whole || len(w.draining) > 0 && !slices.ContainsFunc(w.movingDisks, func(iqn string) bool {
		t := want.storage.Targets[iqn]
		return t != nil && !slices.Contains(w.draining, t.Disk)
	})
	restless := w.runFeatures(ctx, want, gate, err)
	untidy := w.cleanUpReservations(ctx, want)
	reps := w.reports(want, r)
	w.mu.Lock()
	text := ""
	if err != nil {
		text = err.Error()
	}
	changed := !sameReports(reps, w.mu.vols) || w.mu.err != text ||
		w.mu.applied != want.stamp.Index && err == nil && whole
	if err == nil && whole {
		w.mu.applied = want.stamp.Index
	}
	w.mu.vols, w.mu.err = reps, text
	w.mu.Unlock()
	w.retry.Store(err != nil || w.failed || len(w.draining) > 0 || untidy || restless || slices.ContainsFunc(reps, unsettled))
	if changed {
		w.link.Changed()
	}
}

// unsettled reports whether a replica is neither serving nor on standby.
func unsettled(r ipc.VolumeReport) bool { return r.State != "serving" && r.State != "standby" }

// config returns the desired target configuration and the shown entries that it was built from.
// whole is false while a disk is moving from one host to another.
func (w *worker) config(want *desired, r *round) (c target.Config, all []*builtTarget, whole bool, err error) {
	defer func() {
		if err != nil {
			w.built = nil // the cache is missing changes to the other targets
		}
	}()
	ports, err := w.resolvePortals()
	if err != nil {
		return c, nil, false, err
	}
	for _, n := range w.features {
		n.configure(want, ports, &c)
	}
	ports = slices.Concat(ports, c.Optional)
	c.Optional = ports // a portal that cannot be opened must not close the others
	if c.Discovery, err = w.accounts.auth(want, "discovery", want.storage.Discovery); err != nil {
		c.Discovery = nobody
	}
	c.Cut, c.Own = deniedInitiators(&want.members), w.accounts.nodeSecrets(want)
	if !slices.Equal(ports, w.ports) {
		w.ports, w.built = ports, nil
	}
	other := map[string]*builtTarget{}
	before := 0 // number of targets already in the cache
	for iqn, t := range want.storage.Targets {
		x := w.built[iqn]
		if x != nil {
			before++
		}
		if x == nil || !x.current(w, want, t, r) {
			if x, err = w.buildTarget(want, t, r.gate, x); err != nil {
				return c, nil, false, err
			}
			other[iqn] = x
		}
	}
	if len(other) > 0 || before < len(w.built) || w.built == nil {
		w.arrange(want, other)
	}
	c.Targets, all, whole = w.withholdNewHosts(want, other)
	return c, all, whole, nil
}

// arrange adds the changed targets to w.shown and removes the targets that are not in want.
func (w *worker) arrange(want *desired, other map[string]*builtTarget) {
	now := maps.Clone(w.built)
	if now == nil {
		now = map[string]*builtTarget{}
	}
	maps.Copy(now, other)
	if len(now) > len(want.storage.Targets) {
		maps.DeleteFunc(now, func(iqn string, _ *builtTarget) bool { return want.storage.Targets[iqn] == nil })
	}

	w.built, w.order = now, slices.SortedFunc(maps.Values(now), func(a, b *builtTarget) int {
		return cmp.Compare(a.rec.TID, b.rec.TID)
	})
	w.targets = make([]target.Target, len(w.order))
	for i, x := range w.order {
		w.targets[i] = x.conf
	}
}

// aliasOf returns the alias to send to initiators. It returns "" for an alias that they would
// reject or parse as several values. Older clusters can contain such aliases.
func aliasOf(t *fsmstorage.Target) string {
	if iscsi.CheckAlias(t.Alias) != nil {
		return ""
	}
	return t.Alias
}

// identity returns the volume's SCSI identity, which is the same on every node.
func identity(v *fsmstorage.Volume) (target.Identity, error) {
	id, err := uuid.Parse(v.IdentityUUID())
	if err != nil {
		return target.Identity{}, fmt.Errorf("identity of volume %s: %w", v.Name, err)
	}
	naa, err := hex.DecodeString(v.Identity.NAA)
	if err != nil {
		return target.Identity{}, fmt.Errorf("NAA identifier of volume %s: %w", v.Name, err)
	}
	if derived := scsi.NAA6(id); !v.Identity.Imported && string(naa) != string(derived[:]) {
		return target.Identity{},
			fmt.Errorf("SCSI identity of volume %s: the recorded NAA identifier is %s, but its UUID yields %x", v.Name,
				v.Identity.NAA, derived)
	}
	return target.Identity{Product: v.ProductID(), Revision: "0001", Serial: v.Identity.Serial, UUID: id, NAA: string(naa)}, nil
}

// A session that has sent no flush for neverFlushedAfter is reported.
const neverFlushedAfter = 10 * time.Minute

func (rs *replicas) sessionOf(node string, s target.SessionInfo) api.Session {
	out := api.Session{Node: node, Target: s.Target, Initiator: s.Initiator, Address: s.Remote.String(), ISID: s.ISID.String(),
		TSIH: s.TSIH, Since: s.Since, Commands: s.Commands, ReadBytes: s.ReadBytes, WriteBytes: s.WriteBytes,
		NeverFlushed: s.Unflushed > neverFlushedAfter, LUNs: s.LUNs, Local: s.Local.String()}
	if rs.format.Load() >= clusterformat.HostMistakes {
		out.StandbyRepeated, out.StandbyFailed = s.StandbyRepeated, s.StandbyFailed
		for _, a := range s.Rivals {
			out.Rivals = append(out.Rivals, a.String())
		}
	}
	return out
}
