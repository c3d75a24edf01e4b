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
	"github.com/blockhouse-san/blockhouse/node/keys"
)

// Authority is the CA for whoever joins. A witness that leads for a moment has none; whoever
// joins repeats its request, and finds the next leader.
func (kr *Ring) Authority() (*pki.CA, error) {
	ca, err := pki.LoadCA(kr.dir())
	if errors.Is(err, os.ErrNotExist) {
		return nil, api.Errorf(api.CodeNoQuorum, "clusteradm quorum show",
			"the leader %s does not have the authority's key, which voters have that are no witnesses: "+
				"one of these has to lead", kr.Self().Node)
	}
	return ca, err
}

// Signs tells whether a node has the authority's key: whoever may come to lead for long. A
// witness has a vote and nothing else.
func Signs(r members.Roles) bool { return r.Voter && !r.Witness }

// Kept says what the disk of a removed machine is still good for.
func Kept(r members.Record) string {
	can := "open the CHAP secrets in a copy of the log"
	if Signs(r.Roles) {
		can = "make certificates for themselves and do everything that root on a node can"
	}
	return "Its disk still has the cluster's keys: unless it is destroyed, whoever reads it can " + can +
		"; clusteradm cluster rotate-keys ends that"
}

// Bar keeps the last node that can sign from leaving the others without.
func Bar(s *members.State, node string) error {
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
	return api.Errorf(api.CodeRefused, "clusteradm token create, and join a voter that is no witness",
		"%s is the last node with the authority's key: without it nobody can join any more, "+
			"and no certificate is renewed", node)
}

// dropAuthority destroys the authority's key on a node that needs not sign: releases before
// gave it to witnesses. It stays until somebody else is known to have it.
func (kr *Ring) dropAuthority() {
	if !kr.CaughtUp() || !keys.HasAuthority(kr.Config.DataDir) {
		return
	}
	needed := true
	kr.Cluster().Read(func(v machines.View) { needed = needsAuthority(v.Members.State(), kr.Self().Node) })
	if needed {
		return
	}
	if err := keys.DestroyAuthority(kr.Config.DataDir); err != nil {
		kr.Log.Error("cannot destroy the authority's key, which this node does not need", zap.Error(err))
		return
	}
	const text = "the authority's key is destroyed here, because this node does not need it; " +
		"if somebody may have read it: clusteradm cluster rotate-keys"
	kr.Log.Info(text)
	kr.Event("keys", text, nil)
}

// needsAuthority tells whether a node must keep the authority's key: it may come to sign, or
// nobody else could.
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

// KeysInLog tells whether the log has the keys of members.
func (kr *Ring) KeysInLog() (yes bool) {
	kr.Cluster().Read(func(v machines.View) { yes = v.Settings.Format() >= members.FormatWithKeys })
	return yes
}

// NoteKeys writes down, as the leader, the keys of members that joined before the log had them.
func (kr *Ring) NoteKeys(ctx context.Context) error {
	if !kr.KeysInLog() {
		return nil
	}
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
