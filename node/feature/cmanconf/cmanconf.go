// Package cmanconf compares a cluster.conf (the configuration file of cman) with the cluster,
// imports it as a whole, and exports one. config/clusterconf interprets the file.
package cmanconf

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/addrbook"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature"
	fences "github.com/blockhouse-san/blockhouse/node/feature/fencing"
	"github.com/blockhouse-san/blockhouse/service/rgmanager"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// Conf imports and exports the cluster's configuration as a cluster.conf.
type Conf struct {
	feature.Deps
	fences *fences.Fences
}

// New returns the Conf of a member.
func New(deps feature.Deps, f *fences.Fences) *Conf {
	return &Conf{Deps: deps, fences: f}
}

// Feature returns the routes that import and export a cluster.conf.
func (cc *Conf) Feature() feature.Feature { return feature.Feature{Routes: cc.routes} }

func (cc *Conf) routes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteExportClusterConf, cc.Export)
	httpapi.Change(mux, api.RouteImportClusterConf, cc.load)
}

func (cc *Conf) load(ctx context.Context, _ api.Principal, q api.ClusterConfImport) (api.ClusterConfImported, error) {
	if q.File == "" {
		q.File = "cluster.conf"
	}
	conf, warn, err := clusterconf.Parse(q.File, []byte(q.Text), clusterconf.Options{Lenient: q.Lenient})
	if err == nil {
		err = conf.Validate()
	}
	if err != nil {
		return api.ClusterConfImported{}, api.Errorf(api.CodeUsage, advice.Run("config check %s", q.File), "%v", err)
	}
	c := confImport{conf: conf, lenient: q.Lenient, ways: map[string]fencing.Ways{},
		imported: map[string]settings.Value{}, resolve: resolver(ctx),
		voters:   len(cc.Raft.Configuration().Voters()),
		metadata: func(name string) (*agent.Metadata, error) { return cc.fences.Fencer.Agents.Metadata(ctx, name) }}
	cc.Cluster().Read(func(v machines.View) {
		c.cluster, _, _, _ = v.Members.Cluster()
		for _, n := range v.Members.State().List() {
			if n.Status != members.Left {
				c.nodes = append(c.nodes, n)
				c.imported[n.Name], _ = v.Settings.Get(addrbook.ImportedAltKey(&n))
			}
		}
		c.devices = v.Fencing.Devices()
		for _, w := range v.Fencing.AllWays() {
			c.ways[w.Node] = w
		}
		c.have = v.Services.State().Services
	})
	if c.secrets, err = cc.fences.Fencer.Secrets(ctx, c.devices); err != nil {
		return api.ClusterConfImported{}, err
	}
	for _, s := range c.have {
		if s.Spec, err = cc.Keys.OpenService(ctx, &s.Spec); err != nil {
			return api.ClusterConfImported{}, err
		}
	}
	c.out.APIVersion, c.out.File = api.Version, q.File
	c.compare()
	for _, w := range warn {
		c.note(w.Line, clusterconf.Ignored, "unknown setting", "%s", w.Text)
	}
	slices.SortStableFunc(c.out.Notes, func(a, b api.ClusterConfNote) int { return a.Line - b.Line })
	c.out.Index = cc.Cluster().Index()
	if q.DryRun || c.out.Refused {
		return c.out, nil
	}
	// Each record is a compare-and-set against the version that was compared. Devices come first,
	// because methods refer to them. Repeating an interrupted import leads to the same result.
	again := func(err error) error {
		e := httpapi.Error(err)
		return api.Errorf(e.Code, "repeat the command; the changes that were already applied are kept",
			"import %s: %s", q.File, e.Message)
	}
	for _, d := range c.setDevices {
		if err := cc.fences.Seal(ctx, &d.Device, d.secret); err != nil {
			return api.ClusterConfImported{}, again(err)
		}
		var have uint64
		if i := slices.IndexFunc(c.devices, func(x fencing.Device) bool { return x.Name == d.Name }); i >= 0 {
			have = c.devices[i].Changed
		}
		res, err := cc.Apply(ctx, fencing.DeviceSet{Device: d.Device, Version: have})
		if err != nil {
			return api.ClusterConfImported{}, again(err)
		}
		c.out.Index = res.Index
	}
	for _, w := range c.setWays {
		res, err := cc.Apply(ctx, fencing.WaysSet{Ways: w, Version: w.Changed})
		if err != nil {
			return api.ClusterConfImported{}, again(err)
		}
		c.out.Index = res.Index
	}
	for _, set := range c.setAlts {
		res, err := cc.Apply(ctx, set)
		if err != nil {
			return api.ClusterConfImported{}, again(err)
		}
		c.out.Index = res.Index
	}
	for _, s := range c.setServices {
		var old *service.Spec
		if have := c.have[s.Spec.Name]; have != nil {
			old = &have.Spec
		}
		if s.Spec, err = cc.Keys.SealService(ctx, &s.Spec, old); err != nil {
			return api.ClusterConfImported{}, again(err)
		}
		res, err := cc.Apply(ctx, s)
		if err != nil {
			return api.ClusterConfImported{}, again(err)
		}
		c.out.Index = res.Index
	}
	c.out.Done = true
	return c.out, nil
}

// Export returns the cluster's configuration as a cluster.conf. Only an administrator can get the
// secrets.
func (cc *Conf) Export(ctx context.Context, _ api.Principal, req api.ClusterConfQuery) (api.ClusterConfExport, error) {
	p := cc.View(ctx)
	var devices []fencing.Device
	ways := map[string]fencing.Ways{}
	var services []service.Spec
	cc.Cluster().Read(func(v machines.View) {
		devices = v.Fencing.Devices()
		for _, w := range v.Fencing.AllWays() {
			ways[w.Node] = w
		}
		for _, s := range v.Services.State().List() {
			services = append(services, normalized(&s.Spec, v.Members.State().List()))
		}
	})
	out := api.ClusterConfExport{APIVersion: api.Version, Stale: p.Stale, Index: p.Index, LeftOut: []string{}}
	secrets, err := cc.fences.Fencer.Secrets(ctx, devices)
	if err != nil {
		return api.ClusterConfExport{}, err
	}
	if !req.Secrets {
		out.LeftOut = append(out.LeftOut, hideFenceSecrets(devices, secrets, ways)...)
		secrets = nil
	}
	for i := range services {
		s := &services[i]
		if req.Secrets {
			if *s, err = cc.Keys.OpenService(ctx, s); err != nil {
				return api.ClusterConfExport{}, err
			}
		} else if names := secret.List(s); len(names) > 0 {
			*s, out.LeftOut = secret.Masked(s), append(out.LeftOut, "service "+s.Name+": "+strings.Join(names, ", "))
		}
	}
	conf := confOf(p, devices, secrets, ways)
	if e := rgmanager.Write(services); e != nil {
		conf.Children = append(conf.Children, e)
	}
	out.Text = string(clusterconf.Write(conf))
	return out, nil
}

// hideFenceSecrets removes the secret options from devices, and masks the passwords in ways. It
// returns their names for ClusterConfExport.LeftOut. sealed has the opened secrets of the devices.
func hideFenceSecrets(devices []fencing.Device, sealed map[string]map[string]string,
	ways map[string]fencing.Ways) (hidden []string) {
	for i, d := range devices {
		var secrets map[string]string
		if devices[i], secrets = fences.SplitSecrets(d, sealed[d.Name]); len(secrets) > 0 {
			hidden = append(hidden, d.Name+": "+strings.Join(slices.Sorted(maps.Keys(secrets)), ", "))
		}
	}
	for node, w := range ways {
		for _, way := range w.Ways {
			for i, u := range way.Uses {
				way.Uses[i].Params = fences.MaskPasswords(u.Params)
				for k, v := range u.Params {
					if way.Uses[i].Params[k] != v {
						hidden = append(hidden, fmt.Sprintf("%s in method %s of %s: %s", u.Device, way.Name, node, k))
					}
				}
			}
		}
	}
	slices.Sort(hidden)
	return slices.Compact(hidden)
}

// confOf returns the cluster's configuration as the elements of a cluster.conf.
func confOf(p status.View, devices []fencing.Device, secrets map[string]map[string]string,
	ways map[string]fencing.Ways) *clusterconf.Element {
	el := func(name string, attrs ...string) *clusterconf.Element {
		e := &clusterconf.Element{Name: name}
		for i := 0; i < len(attrs); i += 2 {
			e.Attrs = append(e.Attrs, clusterconf.Attr{Name: attrs[i], Value: attrs[i+1]})
		}
		return e
	}
	options := func(e *clusterconf.Element, m map[string]string) {
		for _, k := range slices.Sorted(maps.Keys(m)) {
			e.Attrs = append(e.Attrs, clusterconf.Attr{Name: k, Value: m[k]})
		}
	}
	add := func(to *clusterconf.Element, e *clusterconf.Element) *clusterconf.Element {
		to.Children = append(to.Children, e)
		return e
	}
	root := el("cluster", "name", p.Members.Name, "config_version", fmt.Sprint(max(p.Index, 1)))
	add(root, el("cman", "expected_votes", fmt.Sprint(max(len(p.Raft.Voters), 1))))
	nodes := add(root, el("clusternodes"))
	for _, r := range p.Members.List() {
		if r.Status == members.Left {
			continue
		}
		votes := "0"
		if slices.Contains(p.Raft.Voters, r.Name) {
			votes = "1"
		}
		n := add(nodes, el("clusternode", "name", r.Name, "nodeid", fmt.Sprint(r.Index), "votes", votes))
		if r.Addresses.Alt != "" {
			add(n, el("altname", "name", r.Addresses.Alt))
		}
		if len(ways[r.Name].Ways) == 0 {
			continue
		}
		fence := add(n, el("fence"))
		for _, w := range ways[r.Name].Ways {
			me := add(fence, el("method", "name", w.Name))
			for _, u := range w.Uses {
				d := add(me, el("device", "name", u.Device))
				if u.Plug != "" {
					d.Attrs = append(d.Attrs, clusterconf.Attr{Name: "port", Value: u.Plug})
				}
				if u.Action != "" {
					d.Attrs = append(d.Attrs, clusterconf.Attr{Name: "action", Value: u.Action})
				}
				if u.Delay > 0 {
					d.Attrs = append(d.Attrs, clusterconf.Attr{Name: "delay", Value: fmt.Sprint(int(u.Delay.Seconds()))})
				}
				options(d, u.Params)
			}
		}
	}
	if len(devices) > 0 {
		ds := add(root, el("fencedevices"))
		for _, d := range devices {
			e := add(ds, el("fencedevice", "name", d.Name, "agent", d.Agent))
			options(e, d.Params)
			options(e, secrets[d.Name])
		}
	}
	return root
}
