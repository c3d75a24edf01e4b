package volumes

import (
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
)

// targetName expands a short name to an IQN.
func (m *Admin) targetName(name string) (string, error) {
	if name == "" {
		return "", api.Errorf(api.CodeUsage, "clusteradm target create NAME", "a target needs a name")
	}
	if !strings.Contains(name, ":") && !strings.HasPrefix(name, "iqn.") && !strings.HasPrefix(name, "eui.") && !strings.HasPrefix(name, "naa.") {
		name = m.Config.ISCSI.IQNPrefix + ":" + m.clusterName() + "." + name
	}
	c, err := storage.CanonicalName(name)
	if err != nil {
		return "", api.Errorf(api.CodeUsage, "", "%v", err)
	}
	return c, nil
}

// TargetIQN returns the IQN of the target that a user named. The name is either the full IQN or a
// suffix that follows a dot or colon.
func (m *Admin) TargetIQN(name string) (string, error) {
	var hits []string
	m.Cluster().Read(func(v machines.View) {
		for iqn := range v.Storage.Shared().Targets {
			if strings.EqualFold(iqn, name) {
				hits = []string{iqn}
				return
			}
			if strings.HasSuffix(iqn, ":"+name) || strings.HasSuffix(iqn, "."+name) {
				hits = append(hits, iqn)
			}
		}
	})
	switch len(hits) {
	case 1:
		return hits[0], nil
	case 0:
		return "", api.Errorf(api.CodeNotFound, "clusteradm target list", "no target is called %s", name)
	}
	slices.Sort(hits)
	return "", api.Errorf(api.CodeConflict, "", "%s may be %s: write the whole name", name, strings.Join(hits, " or "))
}

func (m *Admin) targetCreate(r *http.Request) (any, error) {
	q, err := httpapi.Decode[api.TargetCreate](r)
	if err != nil {
		return nil, err
	}
	iqn, err := m.targetName(q.Name)
	if err != nil {
		if strings.ContainsAny(q.Name, " \t") {
			err = fsm.BadName(httpapi.Error(err).Message, "clusteradm target create", q.Name)
		}
		return nil, err
	}
	if err := iscsi.CheckAlias(q.Alias); err != nil {
		return nil, api.Errorf(api.CodeUsage, "", "create target %s: %v", iqn, err)
	}
	res, err := m.Apply(r.Context(), storage.TargetCreate{Request: uuid.NewString(), IQN: iqn, TID: q.TID, Alias: q.Alias})
	if err != nil && (!q.IfNotExists || !errors.Is(err, fsm.ErrExists)) {
		return nil, err
	}
	m.Settle(r.Context(), res.Index)
	return status.Target(m.View(r.Context()), iqn)
}

func (m *Admin) targetDelete(r *http.Request) (any, error) {
	iqn, err := m.TargetIQN(r.PathValue("iqn"))
	if err != nil {
		return nil, err
	}
	res, err := m.Apply(r.Context(), storage.TargetDelete{IQN: iqn, Force: r.URL.Query().Get("force") == "1"})
	m.Settle(r.Context(), res.Index)
	return httpapi.Done(res, err, "target "+iqn+" is deleted; its volumes stay")
}

func (m *Admin) aclChange(r *http.Request) (any, error) {
	q, err := httpapi.Decode[api.ACLChange](r)
	if err != nil {
		return nil, err
	}
	iqn, err := m.TargetIQN(q.Target)
	if err != nil {
		return nil, err
	}
	canon := func(a api.ACL) (storage.ACL, error) {
		c, err := storage.CanonicalACL(storage.ACL{Initiators: a.Initiators, CIDRs: a.Addresses, Accounts: a.Accounts})
		if err != nil {
			return c, api.Errorf(api.CodeUsage, "", "%v", err)
		}
		return c, nil
	}
	add, err := canon(q.Add)
	if err != nil {
		return nil, err
	}
	rem, err := canon(q.Remove)
	if err != nil {
		return nil, err
	}
	if q.Open != nil {
		add.Open, rem.Open = *q.Open, !*q.Open
	}
	var last fsm.Result
	if rem.Open || len(rem.Initiators)+len(rem.CIDRs) > 0 {
		if last, err = m.Apply(r.Context(), storage.ACLRemove{Target: iqn, ACL: rem}); err != nil {
			return nil, err
		}
	}
	if add.Open || len(add.Initiators)+len(add.CIDRs) > 0 {
		if last, err = m.Apply(r.Context(), storage.ACLAdd{Target: iqn, ACL: add}); err != nil {
			return nil, err
		}
	}
	m.Settle(r.Context(), last.Index)
	return status.Target(m.View(r.Context()), iqn)
}

func init() { noun(func(m *Admin) feature.Feature { return feature.Feature{Routes: m.targetRoutes} }) }

// targetRoutes registers the handlers for targets, their LUNs and their access lists.
func (m *Admin) targetRoutes(mux *httpapi.Router) {
	feature.ReadList(m.View, mux, api.PathTargets, "TargetList", status.Targets)
	mux.Read(api.PathTargets+"/{iqn}", func(r *http.Request) (any, error) {
		return status.Target(m.View(r.Context()), r.PathValue("iqn"))
	})
	m.change(mux, "POST "+api.PathTargets, m.targetCreate)
	m.change(mux, "DELETE "+api.PathTargets+"/{iqn}", m.targetDelete)
	mux.Change("POST "+api.PathTargets+"/{iqn}", m.targetSet)
	m.change(mux, "POST "+api.PathACLs, m.aclChange)

	feature.ReadList(m.View, mux, api.PathLUNs, "LUNList", status.LUNs)
	m.change(mux, "POST "+api.PathLUNs, m.lunCreate)
	m.change(mux, "DELETE "+api.PathLUNs+"/{iqn}/{n}", m.lunDelete)
	mux.Change("POST "+api.PathLUNs+"/{iqn}/{n}", m.lunSet)
}

// clusterName returns the cluster's name, which is part of generated target names.
func (m *Admin) clusterName() (name string) {
	m.Cluster().Read(func(v machines.View) { name, _, _, _ = v.Members.Cluster() })
	return name
}

func (m *Admin) targetSet(r *http.Request) (any, error) {
	q, err := httpapi.Decode[api.TargetSet](r)
	if err != nil {
		return nil, err
	}
	iqn, err := m.TargetIQN(r.PathValue("iqn"))
	if err != nil {
		return nil, err
	}
	for k, v := range q.Params {
		if err := api.CheckTargetParam(k, v); err != nil {
			return nil, api.Errorf(api.CodeUsage, "", "change target %s: %v", iqn, err)
		}
	}
	res, err := m.Apply(r.Context(), storage.TargetSet{Target: iqn, Params: q.Params, Offline: q.Offline})
	if err != nil {
		return nil, err
	}
	m.Settle(r.Context(), res.Index)
	return status.Target(m.View(r.Context()), iqn)
}
