package disks

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// maxAccountName is the longest CHAP name (RFC 7143 6.1).
const maxAccountName = 255

// attach attaches a volume to a host and returns its grant. It proposes a command only if the
// command is valid in the current state and would change that state.
func (d *disks) attach(ctx context.Context, by storage.DiskCaller, host string, q *api.DiskAttach) (api.DiskGrant, error) {
	c, err := d.command(ctx, by, host, q)
	if err != nil {
		return api.DiskGrant{}, err
	}
	effect, index, err := d.checkAttach(&c)
	if err != nil {
		return api.DiskGrant{}, err
	}
	if effect != storage.AttachNothing {
		res, err := d.Apply(ctx, c)
		if _, err = httpapi.Value[storage.Volume](res, err); err != nil {
			return api.DiskGrant{}, err
		}
		index = res.Index
	} else if c.Held {
		return d.grant(ctx, &c) // hosts poll with Held set, so do not wait for the targets
	}
	d.Settle(ctx, index)
	return d.grant(ctx, &c)
}

// checkAttach returns the effect of c on the current state, and the index of the volume's last
// change.
func (d *disks) checkAttach(c *storage.DiskAttach) (effect storage.AttachEffect, changed uint64, err error) {
	d.Cluster().Read(func(v machines.View) {
		if effect, err = v.Storage.CheckAttach(c); err == nil {
			changed = v.Storage.Shared().Volumes[c.Volume].Changed
		}
	})
	return effect, changed, err
}

// command returns the command for a request, with a new account in case the host needs one.
func (d *disks) command(ctx context.Context, by storage.DiskCaller, host string, q *api.DiskAttach) (storage.DiskAttach,
	error) {
	c := storage.DiskAttach{Host: host, Member: by.Kind == storage.ByNode, Shared: q.Shared, GFS2: q.GFS2,
		InUse: q.InUse, Grant: q.Grant, Process: q.Process, After: q.After,
		By: by, Held: q.Held, ReadOnly: q.ReadOnly, MaxHosts: q.MaxHosts, Join: q.Join}
	var err error
	if c.Initiator, err = d.initiator(by, host, q.Volume); err != nil {
		return c, err
	}
	var v *storage.Volume
	var cluster string
	d.Cluster().Read(func(view machines.View) {
		cluster, _, _, _ = view.Members.Cluster()
		if v, err = view.Storage.FindVolume(by, host, q.Volume); err == nil {
			c.Volume, c.Account = v.Config.UUID, accountName(view.Storage.Shared(), v, by, host)
			c.ReadOnly = c.ReadOnly || v.IsView()
		}
	})
	if err != nil {
		return c, err
	}

	c.Target = d.Config.ISCSI.IQNPrefix + ":" + cluster + ".disk." + v.Name
	if q.Process != "" {
		c.Target += "." + q.Process
	}
	if c.Target, err = storage.CanonicalName(c.Target); err != nil {
		return c, api.Errorf(api.CodeUsage, "", "attach %s: %v", v.Name, err)
	}
	key, err := d.Keys.ClusterKey(ctx)
	if err != nil {
		return c, err
	}
	secret := make([]byte, 12) // 16 characters, which every initiator accepts (RFC 7143 9.2.1)
	if _, err := rand.Read(secret); err != nil {
		return c, fmt.Errorf("generate the CHAP secret of %s: %w", host, err)
	}
	c.Key = key.ID()
	c.Sealed, err = key.Seal(c.Account, []byte(base64.RawURLEncoding.EncodeToString(secret)), rand.Reader)
	return c, err
}

// initiator returns the name under which a host logs in.
func (d *disks) initiator(by storage.DiskCaller, host, volume string) (string, error) {
	name := d.Config.ISCSI.IQNPrefix + ":host." + host
	switch rec, isNode := d.Record(host); {
	case by.Kind == storage.ByOperator && isNode:
		return "", api.Errorf(api.CodeUsage, advice.Run("disk attach %s", volume)+", on "+host,
			"%s is a cluster node, so the disk must be attached on that node", host)
	case by.Kind == storage.ByNode && rec.InitiatorName == "":
		return "", api.Errorf(api.CodeRefused, advice.Run("node show %s", host),
			"attach %s: node %s does not have the host role, so it has no initiator name", volume, host)
	case by.Kind == storage.ByNode:
		name = rec.InitiatorName
	}
	name, err := storage.CanonicalInitiator(name)
	if err != nil {
		return "", api.Errorf(api.CodeUsage, "", "attach %s: %v", volume, err)
	}
	return name, nil
}

// accountName returns the CHAP name for a new secret of a host. A secret that replaces the secret
// of an earlier token gets a different name, because a target closes the sessions of an account
// that no longer exists.
func accountName(s *storage.State, v *storage.Volume, by storage.DiskCaller, host string) string {
	suffix := "@" + host
	if h := v.Disk.Host(host); h != nil && by.Kind == storage.ByHost && s.SecretOutdated(h) {
		suffix += fmt.Sprintf(":%.16s", by.Key)
	}
	if name := "disk:" + v.Name + suffix; len(name) <= maxAccountName {
		return name
	}
	return "disk:" + v.Config.UUID + suffix
}

// grant returns what the host of c needs to log in. It authorizes the caller in the same read of
// the state that yields the secret, so a replaced token never gets the secret of its successor.
func (d *disks) grant(ctx context.Context, c *storage.DiskAttach) (api.DiskGrant, error) {
	var g api.DiskGrant
	var account storage.Account
	var err error
	d.Cluster().Read(func(view machines.View) {
		s := view.Storage.Shared()
		held := *c
		held.Held, held.InUse = true, c.InUse && (c.Held || hasOwnGrant(s, c))
		if _, err = view.Storage.CheckAttach(&held); err != nil {
			return
		}
		v := s.Volumes[c.Volume]
		h := v.Disk.Host(c.Host)
		access := accessOf(view, v, h)
		g = api.DiskGrant{APIVersion: api.Version, Volume: v.Name, UUID: v.UUIDFor(view.Storage.TenantOf(c.By)),
			Size: v.Config.Size, Host: h.Name,
			Grant: access.Grant, Shared: v.Disk.MultiHost(), ReadOnly: h.ReadOnly, Process: h.Process,
			Target: v.Disk.Target, LUN: storage.DiskLUN, WWID: access.WWID, Initiator: h.Initiator,
			Portals: access.Portals, SecretReplaced: h.SecretReplaced}
		if c.By.Kind == storage.ByTenant {
			return
		}
		g.User, g.Service = h.Account, serviceOf(view.Services.State(), v, h.Name)
		if found := s.Accounts[h.Account]; found != nil {
			account = *found
		}
		if rec, _ := view.Members.Get(h.Name); h.Member && rec.Secret != nil { // the node's own secret takes precedence
			g.User = rec.InitiatorName
			account = storage.Account{Name: members.SecretOwner(h.Name, rec.Secret.Incarnation), Sealed: rec.Secret.Sealed,
				Key: rec.Secret.Key}
		}
	})
	if err != nil || g.User == "" {
		return g, err
	}
	key, err := d.Keys.SealingKey(ctx, account.Key)
	if err != nil {
		return api.DiskGrant{}, err
	}
	secret, err := key.Open(account.Name, account.Sealed)
	if err != nil {
		return api.DiskGrant{}, fmt.Errorf("decrypt the CHAP secret of %s: %w", g.User, err)
	}
	g.Secret = string(secret)
	if c.By.Kind == storage.ByOperator {
		g.Script = hostdisk.Script(&g)
	}
	return g, nil
}

// hasOwnGrant reports whether the grant in c can be compared with the record of its host. Records
// of cluster format 2 have no grant.
func hasOwnGrant(s *storage.State, c *storage.DiskAttach) bool {
	v := s.Volumes[c.Volume]
	if v == nil || c.Grant == 0 {
		return false
	}
	h := v.Disk.Host(c.Host)
	return h != nil && h.Grant != 0
}

func accessOf(view machines.View, v *storage.Volume, h *storage.DiskHost) *api.DiskAccess {
	a := &api.DiskAccess{Grant: v.Disk.GrantOf(h), WWID: v.Identity.WWID()}
	for _, n := range v.Paths(view.Members.State().Storage()) {
		rec, _ := view.Members.Get(n)
		for _, at := range slices.Concat(rec.Addresses.ISCSI, rec.Portals) {
			a.Portals = append(a.Portals, api.DiskPortal{Node: n, Address: at, Group: rec.Index})
		}
	}
	return a
}

// serviceOf returns the service that a host's disk belongs to, or "". Other hosts may use a shared
// disk concurrently with the service, so such a disk belongs to the service only on the node that
// runs the service.
func serviceOf(s *service.State, v *storage.Volume, host string) string {
	if v.Disk.Shared {
		maps.DeleteFunc(s.Services, func(_ string, x *service.Service) bool { return x.Owner == nil || x.Owner.Node != host })
	}
	return s.UserOf(v.Name, v.Config.UUID)
}
