package keyring

import (
	"context"
	"errors"
	"os"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
)

// Authority returns the CA that signs the certificates of joining nodes. A witness that is briefly
// the leader has no CA key. The joining node then retries and reaches the next leader.
func (kr *Ring) Authority() (*pki.CA, error) {
	ca, err := pki.LoadCA(kr.dir())
	if errors.Is(err, os.ErrNotExist) {
		return nil, api.Errorf(api.CodeNoQuorum, "clusteradm quorum show",
			"the leader %s does not have the CA key: a voter that is not a witness must be the leader", kr.Self().Node)
	}
	return ca, err
}

// Signs reports whether a node with roles r holds the CA key. Every node that may be the leader for
// long holds it. A witness only votes.
func Signs(r members.Roles) bool { return r.Voter && !r.Witness }

// RemovedNodeWarning returns a warning about what the keys on the disk of a removed node still allow.
func RemovedNodeWarning(r members.Record) string {
	can := "decrypt the CHAP secrets in a copy of the Raft log"
	if Signs(r.Roles) {
		can = "issue certificates and do everything that root on a node can do"
	}
	return "Its disk still holds the cluster's keys, so anyone who reads that disk can " + can +
		". Destroy the disk, or invalidate the keys with clusteradm cluster rotate-keys"
}

// RefuseLastSigner returns an error if node is the last one with the CA key and other members would remain after
// it leaves.
func RefuseLastSigner(s *members.State, node string) error {
	r := s.Members[node]
	if r == nil || !Signs(r.Roles) {
		return nil
	}
	others := 0
	for _, o := range s.List() {
		if o.Name == node || !o.Active() {
			continue
		}
		if Signs(o.Roles) {
			return nil
		}
		others++
	}
	if others == 0 {
		return nil
	}
	return api.Errorf(api.CodeRefused, "clusteradm token create, and join a voter that is not a witness",
		"%s is the last node with the CA key: without it, no node could join "+
			"and no certificate could be renewed", node)
}

// dropAuthority destroys the CA key on a node that does not need to sign, because earlier releases
// gave the key to witnesses. The key is kept until another node is known to have it.
func (kr *Ring) dropAuthority() {
	if !kr.CaughtUp() || !identity.HasAuthority(kr.Config.DataDir) {
		return
	}
	needed := true
	kr.Cluster().Read(func(v machines.View) { needed = needsAuthority(v.Members.State(), kr.Self().Node) })
	if needed {
		return
	}
	if err := identity.DestroyAuthority(kr.Config.DataDir); err != nil {
		kr.Log.Error("cannot destroy the CA key, which this node does not need", zap.Error(err))
		return
	}
	const text = "CA key destroyed on this node, which does not need it; " +
		"if the key may have been exposed, run clusteradm cluster rotate-keys"
	kr.Log.Info(text)
	kr.Event("keys", text, nil)
}

// needsAuthority reports whether node must keep the CA key, either because it may have to sign or
// because no other node can.
func needsAuthority(s *members.State, node string) bool {
	others := false
	for _, r := range s.List() {
		if r.Name == node && Signs(r.Roles) {
			return true
		}
		others = others || r.Name != node && r.Active() && Signs(r.Roles)
	}
	return !others
}

// RecordMemberKeys runs on the leader and records the keys of members that joined before the cluster state
// stored keys.
func (kr *Ring) RecordMemberKeys(ctx context.Context) error {
	var list []members.Record
	kr.Cluster().Read(func(v machines.View) { list = v.Members.State().List() })
	for _, r := range list {
		key := kr.Table.Key(&r)
		if r.Key != "" || key == "" {
			continue
		}
		if _, err := kr.Apply(ctx, members.SetKey{Node: r.Name, Incarnation: r.Incarnation, Key: key}); err != nil {
			return err
		}
	}
	return nil
}
