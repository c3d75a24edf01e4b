package targets

import (
	"context"
	"errors"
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
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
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

func (ex *exports) targetCreate(ctx context.Context, _ api.Principal, q api.TargetCreate) (api.Target, error) {
	iqn, err := ex.targetName(q.Name)
	if err != nil {
		if strings.ContainsAny(q.Name, " \t") {
			err = fsm.BadName(httpapi.Error(err).Message, "clusteradm target create", q.Name)
		}
		return api.Target{}, err
	}
	if err := iscsi.CheckAlias(q.Alias); err != nil {
		return api.Target{}, api.Errorf(api.CodeUsage, "", "create target %s: %v", iqn, err)
	}
	var change *addressChange
	if q.Address != "" {
		change, err = ex.prepareAddresses(ctx, iqn, append(ex.Storage().AddressesOf(iqn), q.Address))
		if err != nil {
			return api.Target{}, err
		}
	}
	res, err := ex.Apply(ctx, storage.TargetCreate{Request: uuid.NewString(), IQN: iqn, TID: q.TID, Alias: q.Alias})
	if err != nil && (!q.IfNotExists || !errors.Is(err, fsm.ErrExists)) {
		return api.Target{}, err
	}
	if change != nil {
		return ex.applyAddresses(ctx, change)
	}
	ex.Settle(ctx, res.Index)
	return status.Target(ex.View(ctx), iqn)
}

func (ex *exports) targetDelete(ctx context.Context, _ api.Principal, req api.TargetDelete) (api.Done, error) {
	iqn, err := ex.catalog.TargetIQN(req.IQN)
	if err != nil {
		return api.Done{}, err
	}
	res, err := ex.Apply(ctx, storage.TargetDelete{IQN: iqn, Force: req.Force})
	return ex.Settled(ctx, res, err, "target "+iqn+" was deleted; its volumes were kept")
}

// targetRoutes registers the handlers for targets, their LUNs and their access lists.
func (ex *exports) targetRoutes(mux *httpapi.Router) {
	feature.ReadList(ex.View, mux, api.RouteListTargets, "TargetList", status.Targets)
	httpapi.Read(mux, api.RouteGetTarget, func(ctx context.Context, _ api.Principal, req api.OfTarget[api.None]) (api.Target, error) {
		return status.Target(ex.View(ctx), req.IQN)
	})
	httpapi.Change(mux, api.RouteCreateTarget, volumes.Queued(ex.catalog, ex.targetCreate))
	httpapi.Change(mux, api.RouteDeleteTarget, volumes.Queued(ex.catalog, ex.targetDelete))
	httpapi.Change(mux, api.RouteSetTarget, ex.targetSet)
	httpapi.Dispatch(mux, api.RouteChangeACL, ex.placeACLChange, volumes.Queued(ex.catalog, ex.aclChange))

	feature.ReadList(ex.View, mux, api.RouteListLUNs, "LUNList", status.LUNs)
	httpapi.Change(mux, api.RouteCreateLUN, volumes.Queued(ex.catalog, ex.creator.CreateLUN))
	httpapi.Change(mux, api.RouteDeleteLUN, volumes.Queued(ex.catalog, ex.lunDelete))
	httpapi.Change(mux, api.RouteSetLUN, ex.lunSet)
}

// clusterName returns the cluster's name, which is part of generated target names.
func (ex *exports) clusterName() (name string) {
	ex.Cluster().Read(func(v machines.View) { name, _, _, _ = v.Members.Cluster() })
	return name
}

func (ex *exports) targetSet(ctx context.Context, _ api.Principal, req api.OfTarget[api.TargetSet]) (api.Target, error) {
	q := req.Body
	iqn, err := ex.catalog.TargetIQN(req.IQN)
	if err != nil {
		return api.Target{}, err
	}
	for k, v := range q.Params {
		if err := api.CheckTargetParam(k, v); err != nil {
			return api.Target{}, api.Errorf(api.CodeUsage, "", "change target %s: %v", iqn, err)
		}
	}
	var change *addressChange
	if q.Addresses != nil {
		change, err = ex.prepareAddresses(ctx, iqn, *q.Addresses)
		if err == nil && !q.Force {
			view := ex.View(ctx)
			err = change.refuseStranding(&view.ReplicaInput)
		}
		if err != nil {
			return api.Target{}, err
		}
	}
	res, err := ex.Apply(ctx, storage.TargetSet{Target: iqn, Params: q.Params, Offline: q.Offline})
	if err != nil {
		return api.Target{}, err
	}
	if change != nil {
		return ex.applyAddresses(ctx, change)
	}
	ex.Settle(ctx, res.Index)
	return status.Target(ex.View(ctx), iqn)
}
