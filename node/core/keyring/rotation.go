package keyring

import (
	"context"
	"crypto/x509"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// This file implements key rotation in a running cluster. The cluster state records the progress
// (identity.Change). The leader sends the new keys to each node at its recorded address and waits
// for all of them, and each node performs its own steps. A new leader can therefore continue the
// rotation.

// pathNewKeys is the route on which a node receives the new keys from the leader. It is not for
// users.
const pathNewKeys = "/v1/cluster/new-keys"

// Change returns the latest key rotation according to the local state, and the setting that stores
// it.
func (kr *Ring) Change() (identity.Change, settings.Value) {
	x := kr.setting(identity.Setting)
	c, err := identity.ParseChange(x.Value)
	if err != nil {
		kr.Log.Error("this version cannot read the key rotation in the cluster state", zap.Error(err))
	}
	return c, x
}

// Follow performs this node's steps in key rotations until ctx is canceled.
func (kr *Ring) Follow(ctx context.Context) {
	said, open := "", true
	var last uint64 // version of the settings last acted on
	for {
		_, _, next := kr.Cluster().Changed()
		// A stale state may describe an old rotation.
		caught, mod := kr.CaughtUp(), kr.Cluster().Modified(fsm.Config)
		var err error
		if caught && (open || mod != last) {
			c, _ := kr.Change()
			err = kr.step(ctx, c)
			last, open = mod, c.Open() || err != nil
		}
		if err != nil && ctx.Err() == nil && err.Error() != said {
			said = err.Error()
			kr.Log.Warn("key rotation step failed on this node", zap.Error(err))
		}

		again := (<-chan time.Time)(nil)
		if open || !caught {
			again = time.After(200 * time.Millisecond)
		}
		select {
		case <-next:
		case <-again:
		case <-ctx.Done():
			return
		}
	}
}

// step brings this node's keys to the current phase of the rotation and records that it has done
// so.
func (kr *Ring) step(ctx context.Context, c identity.Change) error {
	if c.Number == 0 || kr.reached(c) {
		return nil
	}
	kr.renewing.Lock()
	defer kr.renewing.Unlock()
	ca, err := c.Authority()
	if err != nil {
		return err
	}
	trusted, err := c.Trusted(kr.Files.CAs())
	if err != nil {
		return err
	}

	id := kr.ID.Get()
	certified, got := identity.SignedBy(kr.Files.Leaf(), ca), id.Next != nil && id.Next.Number == c.Number
	switch {
	case c.Phase == identity.Done && !certified:
		return errors.New("this node was excluded from the last key rotation and must join the cluster again")
	case c.Phase != identity.Done && !got:
		return nil // wait for the leader to send the keys
	}
	if c.Phase != identity.Spread { // until then the new CA may still be abandoned
		if err := identity.SaveSuccession(kr.dir(), []byte(c.Succession)); err != nil {
			return err
		}
	}
	f, err := identity.Trust(kr.dir(), trusted)
	if err != nil {
		return err
	}
	kr.useFiles(f)

	switch c.Phase {
	case identity.Use:
		if !certified {
			if err := kr.certifyWithNewCA(ctx, c, ca, id.Next); err != nil {
				return err
			}
		}
		err = kr.ID.Amend(func(id *identity.Identity) bool { return id.Use(c) })
	case identity.Done:
		err = kr.ID.Amend(func(id *identity.Identity) bool {
			was := id.Next != nil || id.Old != nil
			if was {
				id.Signers = nil // removed nodes have only old keys, so they are not trusted
			}
			id.Next, id.Old = nil, nil
			return was
		})
		kr.Recheck() // close the streams of peers that have only old keys
	}
	if err != nil {
		return err
	}
	kr.NewGossip()
	kr.markReached(c)
	kr.Log.Info("key rotation phase completed on this node", zap.Uint64("change", c.Number),
		zap.String("phase", string(c.Phase)))
	kr.Renew() // the leader is waiting for this node's report
	return nil
}

// certifyWithNewCA obtains a certificate from the new CA. If this node does not have the CA key, it
// requests the certificate from a node that does.
func (kr *Ring) certifyWithNewCA(ctx context.Context, c identity.Change, by *x509.Certificate, s *identity.Set) error {
	if len(s.Authority) == 0 {
		return kr.requestCertificate(ctx, by)
	}
	ca, err := identity.TakeAuthority(kr.dir(), c, s)
	if err != nil {
		return err
	}
	cert, err := ca.SignAgain(kr.Files.Leaf(), kr.Clock.Wall())
	if err != nil {
		return err
	}
	return kr.install(cert, kr.Files.CAs())
}

// reached reports whether this process has completed its steps for the phase of x.
func (kr *Ring) reached(x identity.Change) bool {
	kr.mu.Lock()
	defer kr.mu.Unlock()
	return kr.change == x.Number && kr.phase == x.Phase
}

func (kr *Ring) markReached(x identity.Change) {
	kr.mu.Lock()
	defer kr.mu.Unlock()
	kr.change, kr.phase = x.Number, x.Phase
}

// routeNewKeys accepts only the keys of the rotation in the cluster state.
var routeNewKeys = httpapi.NodeRoute[identity.Set, api.Done]("POST", pathNewKeys, api.ForMembers)

// accept receives the new keys from the leader. They are not used until the cluster state reaches
// that phase.
func (kr *Ring) accept(_ context.Context, _ api.Principal, s identity.Set) (api.Done, error) {
	c, _ := kr.Change()
	rec, _ := kr.Record(kr.Self().Node)
	var err error
	if err = c.Check(&s, Signs(rec.Roles)); err == nil && !c.Open() {
		err = errors.New("no key rotation is in progress")
	}
	if err != nil {
		return api.Done{}, api.Errorf(api.CodeConflict, "", "%s is not ready for these keys: %v", kr.Self().Node, err)
	}
	err = kr.ID.Amend(func(id *identity.Identity) bool {
		if id.Next != nil && id.Next.Number == s.Number {
			return false
		}
		id.Next = &s
		return true
	})
	return api.Done{APIVersion: api.Version}, err
}

// rotate starts a key rotation, or excludes nodes from the one in progress.
func (kr *Ring) rotate(ctx context.Context, _ api.Principal, q api.RotateKeys) (api.KeyChange, error) {
	kr.Admitting.Lock() // no node may join with the old keys meanwhile
	defer kr.Admitting.Unlock()

	c, x := kr.Change()
	without := map[string]int{}
	for n, index := range c.Without { // nodes excluded earlier cannot get new keys
		if rec, known := kr.Record(n); known && rec.Index == index {
			without[n] = index
		}
	}
	for _, n := range q.Without {
		rec, known := kr.Record(n)
		if !known {
			return api.KeyChange{}, api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", n)
		}
		if left, _ := kr.Table.Left(localnode.MemberOf(&rec)); left > 0 {
			return api.KeyChange{}, api.Errorf(api.CodeRefused, "clusteradm cluster rotate-keys",
				"cannot exclude %s from the key rotation: the node is online, and only a node that is down can be excluded", n)
		}
		without[n] = rec.Index
	}
	if err := kr.refuseStranding(without, &q); err != nil {
		return api.KeyChange{}, err
	}
	ended := kr.Ended()
	var err error
	switch {
	case !c.Open():
		err = kr.begin(ctx, c, x, without)
	case !maps.Equal(without, c.Without):
		c.Without = without
		err = kr.setChange(ctx, c, x)
	}
	if err != nil {
		return api.KeyChange{}, err
	}
	out := kr.rotationStatus()
	out.Ends = ended
	return out, nil
}

// refuseStranding refuses to exclude nodes that together have every in-sync replica of a volume
// (SAFETY §1.34). An excluded node can return only as a new node, without its replicas. The map
// without also contains the nodes that earlier requests excluded.
func (kr *Ring) refuseStranding(without map[string]int, q *api.RotateKeys) error {
	if mutation.Off(mutation.RotationKeepsReplicas) {
		return nil
	}
	stays := func(node string) bool { _, out := without[node]; return !out }
	var volumes, nodes []string
	kr.Cluster().Read(func(v machines.View) {
		for _, x := range v.Storage.Shared().ListVolumes() {
			isr := x.Config.ISR
			if x.State == storage.Ready && !x.Reaches() && !slices.ContainsFunc(isr, stays) &&
				slices.ContainsFunc(q.Without, x.Config.InSync) {
				volumes, nodes = append(volumes, x.Name), append(nodes, isr...)
			}
		}
	})
	givenUp := strings.FieldsFunc(q.GiveUp, func(c rune) bool { return c == ',' || c == ' ' })
	for _, name := range givenUp {
		if !slices.Contains(volumes, name) {
			return api.Errorf(api.CodeUsage, "repeat the command without that volume in --give-up",
				"invalid volume %q in --give-up: no such volume would lose its last in-sync replica in this rotation", name)
		}
	}
	if !slices.ContainsFunc(volumes, func(name string) bool { return !slices.Contains(givenUp, name) }) {
		return nil
	}
	slices.Sort(nodes)
	names := strings.Join(slices.Compact(nodes), ", ")
	return api.Errorf(api.CodeRefused,
		"start "+names+", then clusteradm cluster rotate-keys; if the data is permanently lost, add --give-up "+
			advice.Quote(strings.Join(volumes, ",")),
		"cannot exclude %s from the key rotation: no other node has an in-sync replica of %s, "+
			"and an excluded node cannot return with its replicas",
		names, strings.Join(volumes, ", "))
}

func (kr *Ring) getChange(context.Context, api.Principal, api.None) (api.KeyChange, error) {
	return kr.rotationStatus(), nil
}

func (kr *Ring) rotationStatus() api.KeyChange {
	c, _ := kr.Change()
	out := api.KeyChange{APIVersion: api.Version, Number: c.Number, Phase: string(c.Phase), Began: c.Began,
		Waiting: []api.KeyWait{}, Without: slices.Sorted(maps.Keys(c.Without))}
	if c.Open() {
		for _, w := range kr.awaited(c) {
			out.Waiting = append(out.Waiting, w.KeyWait)
		}
	}
	return out
}

// Busy returns an error during a key rotation, for operations that would hand out keys that are
// about to be revoked.
func (kr *Ring) Busy() error {
	c, _ := kr.Change()
	if !c.Open() {
		return nil
	}
	return api.Errorf(api.CodeConflict, "clusteradm cluster rotate-keys, which shows the nodes that it is waiting for",
		"a key rotation is in progress: no node can join until it is complete")
}
