package targets

import (
	"errors"
	"net/http"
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
func (ex *exports) targetName(name string) (string, error) {
	if name == "" {
		return "", api.Errorf(api.CodeUsage, "clusteradm target create NAME", "create target: the name is missing")
	}
	if !strings.Contains(name, ":") && !strings.HasPrefix(name, "iqn.") && !strings.HasPrefix(name, "eui.") &&
		!strings.HasPrefix(name, "naa.") {
		name = ex.Config.ISCSI.IQNPrefix + ":" + ex.clusterName() + "." + name
	}
	c, err := storage.CanonicalName(name)
	if err != nil {
		return "", api.Errorf(api.CodeUsage, "", "%v", err)
	}
	return c, nil
}

func (ex *exports) targetCreate(r *http.Request) (any, error) {
	q, err := httpapi.Decode[api.TargetCreate](r)
	if err != nil {
		return nil, err
	}
	iqn, err := ex.targetName(q.Name)
	if err != nil {
		if strings.ContainsAny(q.Name, " \t") {
			err = fsm.BadName(httpapi.Error(err).Message, "clusteradm target create", q.Name)
		}
		return nil, err
	}
	if err := iscsi.CheckAlias(q.Alias); err != nil {
		return nil, api.Errorf(api.CodeUsage, "", "create target %s: %v", iqn, err)
	}
	var change *addressChange
	if q.Address != "" {
		change, err = ex.prepareAddresses(r.Context(), iqn, append(ex.Storage().AddressesOf(iqn), q.Address))
		if err != nil {
			return nil, err
		}
	}
	res, err := ex.Apply(r.Context(), storage.TargetCreate{Request: uuid.NewString(), IQN: iqn, TID: q.TID, Alias: q.Alias})
	if err != nil && (!q.IfNotExists || !errors.Is(err, fsm.ErrExists)) {
		return nil, err
	}
	if change != nil {
		return ex.applyAddresses(r.Context(), change)
	}
	ex.Settle(r.Context(), res.Index)
	return status.Target(ex.View(r.Context()), iqn)
}

func (ex *exports) targetDelete(r *http.Request) (any, error) {
	iqn, err := ex.admin.TargetIQN(r.PathValue("iqn"))
	if err != nil {
		return nil, err
	}
	res, err := ex.Apply(r.Context(), storage.TargetDelete{IQN: iqn, Force: r.URL.Query().Get("force") == "1"})
	ex.Settle(r.Context(), res.Index)
	return httpapi.Done(res, err, "target "+iqn+" was deleted; its volumes were kept")
}

func (ex *exports) aclChange(r *http.Request) (any, error) {
	q, err := httpapi.Decode[api.ACLChange](r)
	if err != nil {
		return nil, err
	}
	iqn, err := ex.admin.TargetIQN(q.Target)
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
		if last, err = ex.Apply(r.Context(), storage.ACLRemove{Target: iqn, ACL: rem}); err != nil {
			return nil, err
		}
	}
	if add.Open || len(add.Initiators)+len(add.CIDRs) > 0 {
		if last, err = ex.Apply(r.Context(), storage.ACLAdd{Target: iqn, ACL: add}); err != nil {
			return nil, err
		}
	}
	ex.Settle(r.Context(), last.Index)
	return status.Target(ex.View(r.Context()), iqn)
}

// targetRoutes registers the handlers for targets, their LUNs and their access lists.
func (ex *exports) targetRoutes(mux *httpapi.Router) {
	feature.ReadList(ex.View, mux, api.PathTargets, "TargetList", status.Targets)
	mux.Read(api.PathTargets+"/{iqn}", func(r *http.Request) (any, error) {
		return status.Target(ex.View(r.Context()), r.PathValue("iqn"))
	})
	ex.admin.QueuedChange(mux, "POST "+api.PathTargets, ex.targetCreate)
	ex.admin.QueuedChange(mux, "DELETE "+api.PathTargets+"/{iqn}", ex.targetDelete)
	mux.Change("POST "+api.PathTargets+"/{iqn}", ex.targetSet)
	ex.admin.QueuedChange(mux, "POST "+api.PathACLs, ex.aclChange)

	feature.ReadList(ex.View, mux, api.PathLUNs, "LUNList", status.LUNs)
	ex.admin.QueuedChange(mux, "POST "+api.PathLUNs, ex.admin.CreateLUN)
	ex.admin.QueuedChange(mux, "DELETE "+api.PathLUNs+"/{iqn}/{n}", ex.lunDelete)
	mux.Change("POST "+api.PathLUNs+"/{iqn}/{n}", ex.lunSet)
}

// clusterName returns the cluster's name, which is part of generated target names.
func (ex *exports) clusterName() (name string) {
	ex.Cluster().Read(func(v machines.View) { name, _, _, _ = v.Members.Cluster() })
	return name
}

func (ex *exports) targetSet(r *http.Request) (any, error) {
	q, err := httpapi.Decode[api.TargetSet](r)
	if err != nil {
		return nil, err
	}
	iqn, err := ex.admin.TargetIQN(r.PathValue("iqn"))
	if err != nil {
		return nil, err
	}
	for k, v := range q.Params {
		if err := api.CheckTargetParam(k, v); err != nil {
			return nil, api.Errorf(api.CodeUsage, "", "change target %s: %v", iqn, err)
		}
	}
	var change *addressChange
	if q.Addresses != nil {
		change, err = ex.prepareAddresses(r.Context(), iqn, *q.Addresses)
		if err != nil {
			return nil, err
		}
	}
	res, err := ex.Apply(r.Context(), storage.TargetSet{Target: iqn, Params: q.Params, Offline: q.Offline})
	if err != nil {
		return nil, err
	}
	if change != nil {
		return ex.applyAddresses(r.Context(), change)
	}
	ex.Settle(r.Context(), res.Index)
	return status.Target(ex.View(r.Context()), iqn)
}
