package fencing

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/existing"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/selffence"
)

// deviceOf converts a device for the API, without the values of its secrets.
func deviceOf(d fencing.Device) api.FenceDevice {
	x := api.FenceDevice{APIVersion: api.Version, Name: d.Name, Agent: d.Agent, Params: map[string]string{},
		Actions: d.Actions, Unfence: d.Unfence,
		Executors: d.Executors, TimeoutNS: d.Timeout, HasSecrets: len(d.Sealed) > 0, Version: d.Changed}
	maps.Copy(x.Params, MaskPasswords(d.Params))
	return x
}

func (fe *Fences) getDevices(ctx context.Context, _ api.Principal, _ api.None) (api.List[api.FenceDevice], error) {
	p := fe.View(ctx)
	out := []api.FenceDevice{}
	fe.Cluster().Read(func(v machines.View) {
		for _, d := range v.Fencing.Devices() {
			out = append(out, deviceOf(d))
		}
	})
	return api.List[api.FenceDevice]{APIVersion: api.Version, Kind: "FenceDeviceList", Stale: p.Stale, Index: p.Index,
		Items: out}, nil
}

// deviceSet adds or replaces a fence device. The agent must be installed on this node, because the
// device's capabilities come from the agent's metadata and not from the administrator.
func (fe *Fences) deviceSet(ctx context.Context, _ api.Principal, q api.FenceDeviceSet) (api.FenceDevice, error) {
	old, exists := fe.Fencer.Device(q.Name)
	if exists && !q.Replace {
		return api.FenceDevice{}, fe.compareDevice(ctx, &old, &q)
	}
	for _, k := range q.Secret {
		if _, given := q.Params[k]; !given {
			return api.FenceDevice{}, api.Errorf(api.CodeUsage, "",
				"fence device %s: an option that is listed as secret has no value in params", q.Name)
		}
	}
	md, err := fe.Fencer.Agents.Metadata(ctx, q.Agent)
	if err != nil {
		return api.FenceDevice{}, api.Errorf(api.CodeUsage,
			"install the fence agent on "+fe.Self().Node+" (the leader) and on every node that may run it",
			"fence device %s: cannot read the metadata of fence agent %s: %v", q.Name, q.Agent, err)
	}
	d, secret, err := NewDevice(md, q.Name, q.Agent, q.Params, q.Secret)
	if err != nil {
		return api.FenceDevice{}, err
	}
	if slices.Contains(fencing.Builtin, q.Agent) && md.Advertises(agent.ValidateAll) {
		res, err := fe.Fencer.Agents.Run(ctx, agent.Request{Agent: q.Agent, Action: agent.ValidateAll, Params: q.Params,
			Secrets: slices.Collect(maps.Values(secret))})
		if err != nil || !res.OK() {
			return api.FenceDevice{}, api.Errorf(api.CodeUsage, "clusteradm fence device add --help",
				"fence device %s: %s", q.Name, cmp.Or(res.Why, fmt.Sprint(err)))
		}
	}
	d.Executors, d.Timeout = q.Executors, q.TimeoutNS
	if d.Agent == selffence.SBDName && d.Timeout == 0 {
		options := maps.Clone(d.Params)
		maps.Copy(options, secret)
		d.Timeout = selffence.NewSBDAgent(fe.Config, fe.Self().Node, fe.Clock).Limit(options)
	}
	if err := fe.Seal(ctx, &d, secret); err != nil {
		return api.FenceDevice{}, err
	}
	res, err := fe.Apply(ctx, fencing.DeviceSet{Device: d, Version: old.Changed})
	nd, err := httpapi.Value[fencing.Device](res, err)
	if err != nil {
		return api.FenceDevice{}, err
	}
	return deviceOf(nd), nil
}

// NewDevice returns a device with the given options, under old or new names, which its agent must
// support. It returns the secret options separately. Those are the passwords and the options that
// are listed in declared.
func NewDevice(md *agent.Metadata, name, program string, options map[string]string,
	declared []string) (d fencing.Device, secret map[string]string, err error) {
	params, _, err := md.Resolve(options)
	if err != nil {
		return d, nil, api.Errorf(api.CodeUsage, "", "fence device %s: %v", name, err)
	}
	d = fencing.Device{Name: name, Agent: program, Params: map[string]string{}}
	secret = map[string]string{}
	for _, k := range slices.Sorted(maps.Keys(params)) {
		switch {
		case !md.Knows(k):
			return d, nil, api.Errorf(api.CodeUsage, program+" -o metadata",
				"fence device %s: %s has no option %s", name, program, k)
		case agent.Sensitive(k, params[k]), slices.ContainsFunc(declared, func(s string) bool { return md.Spelling(s) == k }):
			secret[k] = params[k]
		default:
			d.Params[k] = params[k]
		}
	}
	if miss := slices.DeleteFunc(md.Missing(params),
		func(s string) bool { return s == "plug" || s == "port" || s == "nodename" }); len(miss) > 0 {
		return d, nil, api.Errorf(api.CodeUsage, "", "fence device %s: %s requires the options %v", name, program, miss)
	}
	for _, a := range md.Actions {
		if !slices.Contains(d.Actions, string(a.Name)) {
			d.Actions = append(d.Actions, string(a.Name))
		}
	}
	d.Unfence, _ = md.Unfences()
	return d, secret, nil
}

// Seal encrypts the secret options of a device and stores them in its record.
func (fe *Fences) Seal(ctx context.Context, d *fencing.Device, secret map[string]string) error {
	if len(secret) == 0 {
		return nil
	}
	key, err := fe.Keys.ClusterKey(ctx)
	if err != nil {
		return err
	}
	b, err := json.Marshal(secret)
	if err != nil {
		return err
	}
	d.Sealed, err = key.Seal(fencing.SealOwner(d.Name), b, rand.Reader)
	d.Key = key.ID()
	return err
}

func (fe *Fences) deviceDelete(ctx context.Context, _ api.Principal, req api.ByName) (api.Done, error) {
	name := req.Name
	res, err := fe.Apply(ctx, fencing.DeviceDelete{Name: name})
	return httpapi.Done(res, err, "fence device "+name+" deleted")
}

// compareDevice returns the error for a request that would add the device old again. The error says whether
// the request is identical, unless the agent's metadata or the device's secrets cannot be read.
func (fe *Fences) compareDevice(ctx context.Context, old *fencing.Device, q *api.FenceDeviceSet) error {
	exists := api.Errorf(api.CodeExists, "clusteradm fence device list",
		"fence device %s already exists; use --replace to change it", q.Name)
	var d existing.Differences
	d.Compare("agent", old.Agent, q.Agent)
	d.CompareSets("nodes", old.Executors, q.Executors)
	if q.TimeoutNS != 0 || q.Agent != selffence.SBDName { // the default for SBD is computed and stored
		d.Compare("timeout", old.Timeout, q.TimeoutNS)
	}
	if len(d) > 0 {
		return d.Explain(exists)
	}
	md, err := fe.Fencer.Agents.Metadata(ctx, q.Agent)
	if err != nil {
		return exists
	}
	secrets, err := fe.Fencer.Secrets(ctx, []fencing.Device{*old})
	if err != nil {
		return exists
	}
	wanted, wantedSecrets, err := NewDevice(md, q.Name, q.Agent, q.Params, q.Secret)
	if err != nil {
		return existing.Differences{"options"}.Explain(exists)
	}
	d.Compare("options", old.Params, wanted.Params)
	d.Compare("secret options", secrets[old.Name], wantedSecrets)
	return d.Explain(exists)
}
