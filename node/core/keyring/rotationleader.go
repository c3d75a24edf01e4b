package keyring

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

// AdvanceRotation advances a key rotation on the leader. It sends out the new keys, and starts the next phase
// once every node has completed the current one.
func (kr *Ring) AdvanceRotation(ctx context.Context) {
	c, x := kr.Change()
	if !c.Open() {
		return
	}
	err := kr.advance(ctx, c, x)
	if err != nil && ctx.Err() == nil {
		kr.Log.Warn("cannot advance the key rotation", zap.String("phase", string(c.Phase)),
			zap.Error(err))
	}
}

func (kr *Ring) advance(ctx context.Context, c identity.Change, x settings.Value) error {
	rec, _ := kr.Record(kr.Self().Node)
	if !Signs(rec.Roles) {
		return nil // a witness leads only briefly and does not have all the keys
	}
	mine := kr.ID.Get().Next
	if mine == nil || mine.Number != c.Number {
		if c.Phase != identity.Spread {
			return nil // this node is behind and must complete its own steps first
		}
		// The leader that generated the keys is gone, and no node uses them yet, so start over.
		return kr.begin(ctx, c, x, c.Without)
	}
	if err := kr.keepMasterKey(ctx); err != nil {
		return err
	}
	late := kr.awaited(c)
	for _, w := range late {
		if w.has || w.Away {
			continue
		}
		if err := kr.send(ctx, *mine, w.rec); err != nil {
			kr.Log.Info("cannot send the new keys to a node; retrying", zap.String("peer", w.Node), zap.Error(err))
		}
	}
	if len(late) > 0 {
		return nil
	}

	switch c.Phase {
	case identity.Spread:
		c.Phase = identity.Use
	case identity.Use:
		if again, err := kr.reseal(ctx, c); again || err != nil {
			return err
		}
		c.Phase = identity.Done
	}
	if err := kr.setChange(ctx, c, x); err != nil {
		return err
	}
	if c.Phase == identity.Done {
		kr.Event("keys", "key rotation complete; the old keys are no longer valid",
			map[string]any{"change": c.Number})
	}
	return nil
}

func (kr *Ring) setChange(ctx context.Context, c identity.Change, x settings.Value) error {
	text, err := c.Text()
	if err != nil {
		return err
	}
	_, err = kr.Apply(ctx, settings.Set{Key: identity.Setting, Value: text, Version: x.Version})
	return err
}

// waiter is a node that the rotation is waiting for.
type waiter struct {
	api.KeyWait
	rec members.Record
	has bool // it has the new keys
}

// awaited runs on the leader and returns the nodes that have not completed the current phase.
func (kr *Ring) awaited(c identity.Change) (out []waiter) {
	var list []members.Record
	kr.Cluster().Read(func(v machines.View) { list = v.Members.State().List() })
	seen := kr.Table.Leases()
	for _, r := range list {
		if !c.TakesPart(&r) {
			continue
		}
		left, _ := kr.Table.Left(localnode.MemberOf(&r))
		k := seen[r.Name].Keys
		if r.Name == kr.Self().Node {
			k = kr.Report()
		}
		if w, waits := awaits(c, &r, k, left > 0); waits {
			out = append(out, w)
		}
	}
	return out
}

// awaits reports whether the rotation c is waiting for a node whose reported key status is k.
func awaits(c identity.Change, r *members.Record, k lease.Keys, there bool) (waiter, bool) {
	has := there && k.Change == c.Number
	w := waiter{KeyWait: api.KeyWait{Node: r.Name, Away: !there, Why: k.RenewalError}, rec: *r, has: has}
	return w, !has || k.Phase != string(c.Phase)
}

// send delivers the new keys to a node. It uses the address in the cluster state, so that an
// impostor does not receive them. The CA key is omitted for a node that does not sign.
func (kr *Ring) send(ctx context.Context, s identity.Set, r members.Record) error {
	if !Signs(r.Roles) {
		s.Authority = nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	_, err := api.Call(ctx, kr.Client(localnode.PeerOf(r.Name, r.Addresses)),
		routeNewKeys, s)
	return err
}

// begin generates new keys, saves them locally and then records the rotation in the Raft log. It
// revokes all join tokens, because they name the old CA.
func (kr *Ring) begin(ctx context.Context, last identity.Change, x settings.Value, without map[string]int) error {
	rec, _ := kr.Record(kr.Self().Node)
	if !Signs(rec.Roles) {
		return api.Errorf(api.CodeNoQuorum, "clusteradm quorum show",
			"rotate keys: the leader %s is a witness and has no CA key; another node must be the leader", rec.Name)
	}
	c, s, err := identity.Begin(last, kr.Files.CAs()[0], kr.Clock.Wall())
	if err != nil {
		return err
	}
	if c.Succession, err = kr.succession(last, c); err != nil {
		return err
	}
	c.HostsEnded = last.HostsEndedAt(x.Changed)
	c.Without = maps.Clone(without)
	delete(c.Without, rec.Name)
	if err := kr.ID.Amend(func(id *identity.Identity) bool { id.Next = &s; return true }); err != nil {
		return err
	}
	if err := kr.setChange(ctx, c, x); err != nil {
		return err
	}
	kr.Event("keys", "key rotation started", map[string]any{"change": c.Number})

	var tokens []members.Token
	kr.Cluster().Read(func(v machines.View) { tokens = v.Members.State().ListTokens() })
	for _, t := range tokens {
		if _, err := kr.Apply(ctx, members.TokenRevoke{ID: t.ID}); err != nil {
			return err
		}
	}
	return nil
}

// succession returns identity.Change.Succession for the change next, which follows last.
func (kr *Ring) succession(last, next identity.Change) (string, error) {
	ca, err := kr.Authority()
	if err != nil {
		return "", err
	}
	successor, err := next.Authority()
	if err != nil {
		return "", err
	}
	chain, err := ca.Succeed([]byte(last.Succession), successor)
	return string(chain), err
}

// reseal re-encrypts secrets that are sealed with another key under the new key. It reports whether
// there were any.
func (kr *Ring) reseal(ctx context.Context, c identity.Change) (bool, error) {
	var all []members.Sealed
	kr.Cluster().Read(func(v machines.View) { all = v.Members.Sealed() })
	id := kr.ID.Get()
	sealing := id.Sealing(c.Sealing)
	if slices.ContainsFunc(all, func(s members.Sealed) bool { return s.Key != c.Sealing }) {
		cmd, err := identity.Reseal(all, id.Sealing, sealing)
		if err == nil {
			_, err = kr.Apply(ctx, cmd)
		}
		return true, err
	}

	x := kr.setting(voters.ArbiterSetting)
	var a voters.Arbiter
	if x.Value == "" || json.Unmarshal([]byte(x.Value), &a) != nil || a.Key == "" || a.Key == c.Sealing {
		return false, nil
	}
	next, err := identity.SealAgain(voters.ArbiterSetting, a.Sealed, id.Sealing(a.Key), sealing)
	if err != nil {
		return true, fmt.Errorf("encrypt the arbiter's secret with the new key: %w", err)
	}
	a.Key, a.Sealed = c.Sealing, next
	b, err := json.Marshal(a)
	if err != nil {
		return true, err
	}
	_, err = kr.Apply(ctx, settings.Set{Key: voters.ArbiterSetting, Value: string(b), Version: x.Version})
	return true, err
}
