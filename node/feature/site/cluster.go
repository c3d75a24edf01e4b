package site

import (
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/policy"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// addPlacement comes before the volumes, because labels such as zone decide where their replicas go.
func (p *planner) addPlacement() {
	var labels map[string]api.Labels
	p.decode(policy.Labels.Name, &labels)
	for old, set := range sorted(labels) {
		if len(set) == 0 {
			continue
		}
		if p.nodes[old] == "" {
			p.leaveOut("node-labels", old, "no node replaces "+old, repeatCommand+" with --map-node")
			continue
		}
		x := newItem("node-labels", old)
		x.note("set on " + p.nodes[old])
		p.add(x, action{NodeLabels: &nodeLabelsAction{p.nodes[old], set}})
	}
	var healing policy.SelfHealing
	if p.decode(policy.Healing.Name, &healing) {
		p.add(newItem("self-healing", "settings"), action{Healing: &healingAction{healing.WithDefaults()}})
	}
	var defaults policy.VolumeDefaults
	if p.decode(policy.Defaults.Name, &defaults) && defaults != (policy.VolumeDefaults{}) {
		p.add(newItem("defaults", "settings"), action{Defaults: &defaultsAction{defaults}})
	}
}

// nodeLabelsAction gives a node the labels of the node that it replaces.
type nodeLabelsAction struct {
	Node   string     `json:"node"`
	Labels api.Labels `json:"labels"`
}

func (a *nodeLabelsAction) perform(ctx context.Context, r *run, _ *item) error {
	_, err := call(ctx, r, api.RouteLabelNode, api.Named[api.NodeLabels]{Name: a.Node, Body: api.NodeLabels{Set: a.Labels}})
	return err
}

// healingAction configures self-healing.
type healingAction struct{ policy.SelfHealing }

func (a *healingAction) perform(ctx context.Context, r *run, _ *item) error {
	_, err := call(ctx, r, api.RouteSetSelfHealing, api.SelfHealingSet{Enabled: a.Enabled, Delay: &a.Delay, Parallel: &a.Parallel})
	return err
}

// defaultsAction sets the defaults for new volumes.
type defaultsAction struct{ policy.VolumeDefaults }

func (a *defaultsAction) perform(ctx context.Context, r *run, x *item) error {
	d, err := call(ctx, r, api.RouteSetDefaults, api.DefaultsSet{Replicas: &a.Replicas})
	x.note(d.Warning)
	return err
}

func (p *planner) addTenants() {
	for name, t := range sorted(p.lost.access.Tenants) {
		x, a := newItem(kindTenant, name), tenantAction{Quota: t.Quota}
		for _, c := range sorted(p.lost.access.Credentials) {
			if c.Kind == access.KindTenant && c.Name == name {
				a.Token = c
			}
		}
		if _, exists := p.here.access.Tenants[name]; exists {
			x.note("the existing tenant with this name keeps its quota and tokens, and gets the volumes")
		} else {
			x.note("its tokens are no longer valid")
			x.Next = advice.Run("tenant token create %s FILE", name)
			// A quota may be set below the usage, but would then refuse the last volumes.
			if used := p.lost.storage.UsageOf(name).Bytes; a.Quota > 0 && a.Quota < used {
				x.note("its quota is " + status.Bytes(used) + " instead of " + status.Bytes(a.Quota) + ", so that its volumes fit")
				a.Quota = used
			}
		}
		p.add(x, action{Tenant: &a})
	}
}

// tenantAction creates a tenant.
type tenantAction struct {
	Quota int64 `json:"quota,omitempty"`
	// Token is one of the tenant's old tokens. A tenant is created together with a token, so this one is
	// recorded as revoked.
	Token access.Credential `json:"token"`
}

func (a *tenantAction) perform(ctx context.Context, r *run, x *item) error {
	var exists bool
	r.Cluster().Read(func(v machines.View) { _, exists = v.Access.Quota(x.Name) })
	if exists {
		return nil
	}
	token := a.Token
	token.Revoked = true
	return r.apply(ctx, access.CredentialAdd{Credential: token, Mode: access.ToNew, Quota: a.Quota})
}
