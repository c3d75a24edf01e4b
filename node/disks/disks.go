// Package disks answers for the volumes that hosts have as disks: who has one, and what a host needs
// to log in. The rules are those of membership/fsm/storage.
package disks

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/part"
	"github.com/blockhouse-san/blockhouse/node/status"
	"github.com/blockhouse-san/blockhouse/node/web"
)

type disks struct{ part.Needs }

// New is what disks, and the hosts that have them, are to the control process.
func New(n part.Needs) part.Part {
	d := &disks{n}
	return part.Part{Routes: d.routes, Problems: blockedReplacements, Nodes: []api.Route{{Method: "POST", Path: pathForHost, Who: api.ForMembers,
		In: request{}, Out: api.DiskGrant{},
		Text: "from the node that a host with a token has asked"}}}
}

// pathForHost is where a node passes on what a host outside of the cluster asks for.
const pathForHost = "/v1/cluster/host-disk"

// request is a change for a host: to attach, or to detach.
type request struct {
	Host   string         `json:"host"`
	Member bool           `json:"member,omitempty"`
	Attach api.DiskAttach `json:"attach"`
	Detach string         `json:"detach,omitempty"` // a volume
	// Process: Detach only if that one has it.
	Process string `json:"process,omitempty"`
}

func (d *disks) routes(mux *web.Router) {
	part.ReadList(d.Picture, mux, api.PathDisks, "DiskList", List)
	mux.Handle("POST "+api.PathDisks, d.forHosts(mux, d.attach))
	mux.Handle("DELETE "+api.PathDisks+"/{volume}/{host}", d.forHosts(mux, d.detach))
	mux.Change("POST "+pathForHost, d.passedOn)
	d.hostRoutes(mux)
}

// forHosts has the leader do h. What a host outside of the cluster asks for goes there with its name,
// because who passes it on is a node.
func (d *disks) forHosts(mux *web.Router, h web.Handler) http.Handler {
	nodes, hosts := mux.OnLeader(false, h), mux.OnLeader(false, web.Handler(d.passedOn))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := web.CallerOf(r)
		if c.ID.Role != pki.Host {
			nodes.ServeHTTP(w, r)
			return
		}

		q := request{Host: c.ID.Name, Detach: r.PathValue("volume"), Process: r.URL.Query().Get("process")}
		if q.Detach == "" {
			var err error
			if q.Attach, err = web.Decode[api.DiskAttach](r); err != nil {
				web.WriteError(w, err)
				return
			}
		}
		if name := r.PathValue("host"); q.Attach.Host != "" || name != "" && name != "-" && name != c.ID.Name {
			web.WriteError(w, api.Errorf(api.CodeDenied, "the same command, on a node",
				"host %s has disks for itself alone", c.ID.Name))
			return
		}
		b, err := json.Marshal(q)
		if err != nil {
			web.WriteError(w, err)
			return
		}
		to := r.Clone(r.Context())
		to.Method, to.URL.Path, to.URL.RawPath, to.URL.RawQuery = http.MethodPost, pathForHost, "", ""
		to.Body = io.NopCloser(bytes.NewReader(b))
		hosts.ServeHTTP(w, to)
	})
}

// passedOn does what a host outside of the cluster asks for.
func (d *disks) passedOn(r *http.Request) (any, error) {
	q, err := web.Decode[request](r)
	if err != nil {
		return nil, err
	}
	if q.Member || q.Host == "" {
		return nil, api.Errorf(api.CodeUsage, "", "a node asks for itself")
	}
	if q.Detach != "" {
		return d.take(r.Context(), storage.DiskDetach{Volume: q.Detach, Host: q.Host, Process: q.Process})
	}
	return d.give(r.Context(), q.Attach, q.Host, &members.Record{}, false)
}

// List is who has which volume as a disk, by volume and host. Pure.
func List(p status.Picture) []api.Disk {
	out := []api.Disk{}
	for _, v := range p.Storage.Volumes {
		if v.Disk == nil {
			continue
		}
		for _, h := range v.Disk.Hosts {
			x := api.Disk{Volume: v.Name, Size: v.Config.Size, Host: h.Name, Initiator: h.Initiator,
				Target: v.Disk.Target, Shared: v.Disk.Shared, Served: h.Process != ""}
			if r := p.Members.Members[h.Name]; h.Member {
				x.Lost = r == nil || r.Status == members.Fenced || r.Status == members.Left
			}
			out = append(out, x)
		}
	}
	slices.SortFunc(out, func(a, b api.Disk) int {
		return cmp.Or(cmp.Compare(a.Volume, b.Volume),
			cmp.Compare(a.Host, b.Host))
	})
	return out
}

// caller is the node for whose host a request is: the one at which a person made it.
func (d *disks) caller(r *http.Request) (string, error) {
	switch c := web.CallerOf(r); {
	case c.Local:
		return d.Self().Node, nil
	case c.ID.Role == pki.Node:
		return c.ID.Name, nil
	}
	return "", api.Errorf(api.CodeUsage, "the same command on the host that shall have the disk",
		"a disk is attached by the host that gets it")
}

func (d *disks) attach(r *http.Request) (any, error) {
	q, err := web.Decode[api.DiskAttach](r)
	if err != nil {
		return nil, err
	}
	if q.Host != "" {
		if _, known := d.Record(q.Host); known {
			return nil, api.Errorf(api.CodeUsage, "clusteradm disk attach "+q.Volume+", on "+q.Host,
				"%s is a node of the cluster: it attaches its disks itself", q.Host)
		}
		return d.give(r.Context(), q, q.Host, &members.Record{}, false)
	}
	node, err := d.caller(r)
	if err != nil {
		return nil, err
	}
	rec, _ := d.Record(node)
	if rec.InitiatorName == "" {
		return nil, api.Errorf(api.CodeRefused, "clusteradm node show "+node,
			"attach %s: %s has not the role host, so the cluster knows no initiator of it", q.Volume, node)
	}
	return d.give(r.Context(), q, node, &rec, true)
}

// give has the log give a volume to a host, and says how it logs in. rec is that of a member.
func (d *disks) give(ctx context.Context, q api.DiskAttach, name string, rec *members.Record, member bool) (any,
	error) {
	if q.Held { // what a new leader has not read yet would look like a loss
		if err := d.Current(ctx); err != nil {
			return nil, err
		}
	}
	initiator := cmp.Or(rec.InitiatorName, d.Config.ISCSI.IQNPrefix+":host."+name)
	initiator, err := storage.CanonicalInitiator(initiator)
	if err != nil {
		return nil, api.Errorf(api.CodeUsage, "", "attach %s: %v", q.Volume, err)
	}
	c, v, err := d.command(ctx, q, name)
	if err != nil {
		return nil, err
	}
	c.Member, c.Initiator = member, initiator
	if q.Held {
		if h := v.Disk.Host(name); h == nil || h.Member != member || q.Process != "" && h.Process != q.Process {
			why := "nobody has it"
			if v.Disk != nil && len(v.Disk.Hosts) > 0 {
				why = v.Disk.Hosts[0].Name + " has it"
			}
			return nil, api.Errorf(api.CodeConflict, "clusteradm disk attach "+v.Name,
				"%s does not have the disk %s: %s", name, v.Name, why)
		}
		return d.grant(ctx, v, name, rec)
	}

	res, err := d.Apply(ctx, c)
	now, err := web.Value[storage.Volume](res, err)
	if err != nil {
		return nil, needsFormat(err)
	}
	d.Settle(ctx, res.Index)
	return d.grant(ctx, &now, name, rec)
}

// needsFormat says in one sentence what keeps a cluster with older nodes from attaching disks.
func needsFormat(err error) error {
	var e *fsm.Error
	if errors.As(err, &e) && strings.Contains(e.Why, "needs cluster format") {
		return api.Errorf(api.CodeRefused, "upgrade clusterd on every node, then run clusteradm upgrade run",
			"disks are attached since cluster format %d, which is not in force yet", storage.FormatWithDisks)
	}
	return err
}

// command makes the record of a host that gets a disk. Its account counts only if the host is new.
func (d *disks) command(ctx context.Context, q api.DiskAttach, host string) (storage.DiskAttach, *storage.Volume,
	error) {
	var v storage.Volume
	c := storage.DiskAttach{Host: host, Shared: q.Shared, GFS2: q.GFS2, InUse: q.InUse, Grant: q.Grant,
		Process: q.Process, After: q.After}
	cluster := ""
	d.Cluster().Read(func(view machines.View) {
		cluster, _, _, _ = view.Members.Cluster()
		s := view.Storage.Shared()
		x := s.VolumeByName(q.Volume)
		if x == nil {
			x = s.Volumes[q.Volume]
		}
		if x != nil {
			v = x.Clone()
		}
	})
	name := v.Name
	if c.Volume = v.Config.UUID; name == "" {
		return c, &v, api.Errorf(api.CodeNotFound, "clusteradm volume create "+q.Volume+" --size SIZE",
			"no volume is called %s", q.Volume)
	}

	var err error
	c.Target = d.Config.ISCSI.IQNPrefix + ":" + cluster + ".disk." + name
	if q.Process != "" {
		c.Target += "." + q.Process
	}
	if c.Target, err = storage.CanonicalName(c.Target); err != nil {
		return c, &v, fmt.Errorf("attach %s: %w", name, err)
	}
	key, err := d.Keys.ClusterKey(ctx)
	if err != nil {
		return c, &v, err
	}
	secret := make([]byte, 12) // 16 characters, which every initiator takes (RFC 7143 9.2.1)
	if _, err := rand.Read(secret); err != nil {
		return c, &v, fmt.Errorf("make the secret of %s: %w", host, err)
	}
	c.Account, c.Key = "disk:"+name+"@"+host, key.ID()
	c.Sealed, err = key.Seal(c.Account, []byte(base64.RawURLEncoding.EncodeToString(secret)), rand.Reader)
	return c, &v, err
}

// grant is what a host needs to log in. rec is that of a node, whose initiator may have a secret of its own.
func (d *disks) grant(ctx context.Context, v *storage.Volume, name string, rec *members.Record) (any, error) {
	h := v.Disk.Host(name)
	if h == nil {
		return nil, api.Errorf(api.CodeConflict, "try again", "attach %s: %s does not have it any more", v.Name, name)
	}
	g := api.DiskGrant{APIVersion: api.Version, Volume: v.Name, Size: v.Config.Size, Host: name, Grant: v.Disk.Grant,
		Shared: v.Disk.Shared, Process: h.Process,
		Target: v.Disk.Target, LUN: storage.DiskLUN, WWID: "3" + v.Identity.NAA, Initiator: h.Initiator,
		User: h.Account}

	var a storage.Account
	d.Cluster().Read(func(x machines.View) {
		if found := x.Storage.Shared().Accounts[h.Account]; found != nil {
			a = found.Clone()
		}
		g.Service = serviceOf(x.Services.State(), v, name)
		for _, n := range v.Paths(x.Members.State().Storage()) {
			rec, _ := x.Members.Get(n)
			for _, at := range slices.Concat(rec.Addresses.ISCSI, rec.Portals) {
				g.Portals = append(g.Portals, api.DiskPortal{Node: n, Address: at, Group: rec.Index})
			}
		}
	})
	owner, sealed, id := a.Name, a.Sealed, a.Key
	if own := rec.Secret; own != nil {
		g.User, owner, sealed, id = rec.InitiatorName, members.SecretOwner(name, own.Incarnation), own.Sealed, own.Key
	}
	key, err := d.Keys.SealingKey(ctx, id)
	if err != nil {
		return nil, err
	}
	secret, err := key.Open(owner, sealed)
	if err != nil {
		return nil, fmt.Errorf("open the secret of %s: %w", g.User, err)
	}
	g.Secret = string(secret)
	return g, nil
}

// serviceOf returns the service that a host's disk belongs to, or "". Other hosts may use a shared disk
// next to the service, so it belongs to the service only on the node that runs the service.
func serviceOf(s *service.State, v *storage.Volume, host string) string {
	if v.Disk.Shared {
		maps.DeleteFunc(s.Services, func(_ string, x *service.Service) bool { return x.Owner == nil || x.Owner.Node != host })
	}
	return s.UserOf(v.Name, v.Config.UUID)
}

func (d *disks) detach(r *http.Request) (any, error) {
	name := r.PathValue("host")
	if name == "-" {
		var err error
		if name, err = d.caller(r); err != nil {
			return nil, err
		}
	}
	return d.take(r.Context(), storage.DiskDetach{Volume: r.PathValue("volume"), Host: name,
		Process: r.URL.Query().Get("process")})
}

// take has the log take a volume, known by its name or its id, from a host.
func (d *disks) take(ctx context.Context, c storage.DiskDetach) (any, error) {
	volume := c.Volume
	d.Cluster().Read(func(v machines.View) {
		if x := v.Storage.Shared().VolumeByName(volume); x != nil {
			c.Volume = x.Config.UUID
		}
	})
	res, err := d.Apply(ctx, c)
	if _, err := web.Value[storage.Volume](res, err); err != nil {
		return nil, needsFormat(err)
	}
	d.Settle(ctx, res.Index)
	return web.Done(res, nil, c.Host+" no longer has the disk "+volume)
}
