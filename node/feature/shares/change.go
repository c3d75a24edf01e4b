package shares

import (
	"cmp"
	"context"
	"crypto/rand"
	"reflect"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

func withSettings(s nasconf.Share, q api.ShareSettings) nasconf.Share {
	set(&s.Comment, q.Comment)
	set(&s.SMB, q.SMB)
	set(&s.Guest, q.Guest)
	set(&s.Quota, q.Quota)
	set(&s.SMBEncrypt, q.SMBEncrypt)
	if q.SMBNetworks != nil {
		s.SMBNetworks = append([]string(nil), *q.SMBNetworks...) // an empty list is stored as nil
	}
	if q.Admins != nil {
		s.Admins = append([]string(nil), *q.Admins...)
	}
	if q.ReuseFiles {
		s.FreshID = ""
	}
	s.Convert = s.Convert || q.Convert
	if q.NFS != nil {
		s.NFS = convert(*q.NFS, func(e api.ShareExport) nasconf.Export { return nasconf.Export(e) })
	}
	if q.Allow != nil {
		s.Allow = convert(*q.Allow, func(g api.ShareGrant) nasconf.Grant { return nasconf.Grant(g) })
	}
	return s
}

func putShare(s nasconf.Share) service.ShareChange {
	return service.ShareChange{Shares: map[string]*nasconf.Share{s.Name: &s}}
}

func (f *shares) create(ctx context.Context, who api.Principal, q api.ShareCreate, st *service.State) (api.Share, error) {
	old, exists := st.Sharing.Shares[q.Name]
	share := withSettings(nasconf.Share{Name: q.Name, Service: cmp.Or(q.Service, q.Name), Convert: old.Convert}, q.Settings)
	share.FreshID, share.AdoptionID = old.FreshID, old.AdoptionID
	onVolume := q.Server != nil && q.Server.Volume != ""
	adopting, known := onVolume && len(st.Sharing.SharesOf(share.Service)) == 0, share
	if adopting {
		known.Allow, known.Admins = nil, nil // the lists may name accounts that only the volume has
	} else if onVolume && exists {
		share = withSettings(withRestrictions(share, old), q.Settings) // as in the request that this one repeats
		known = share
	}
	if err := cmp.Or(f.validate(st, putShare(known)), checkGroups(st, share, q.Server)); err != nil {
		return api.Share{}, err
	}
	if q.Settings.ReuseFiles {
		old.FreshID, share.FreshID = "", ""
	}
	if exists && !reflect.DeepEqual(old, share) {
		return api.Share{}, api.Errorf(api.CodeExists, "clusteradm share edit --help",
			"share %s already exists with different settings", q.Name).WithReason(api.ReasonMismatch)
	}
	var warning string
	var err error
	if !exists && !adopting && !q.Settings.ReuseFiles {
		if share.FreshID, err = freshID(st, share, f.queryServers(st)); err != nil {
			return api.Share{}, err
		}
	}
	if q.Server != nil {
		warning, err = f.createServer(ctx, who, st, share, q.Server)
	} else {
		err = f.checkService(ctx, st, share)
	}
	if err != nil {
		return api.Share{}, err
	}
	a := adoption{ShareChange: putShare(share)}
	if adopting {
		servers, err := f.awaitServer(ctx, share.Service, st.Sharing.Version)
		if err != nil {
			return api.Share{}, err
		}
		if a, err = adopt(st.Sharing, servers, share, q.Settings); err != nil {
			return api.Share{}, err
		}
	}
	if err := checkGroups(st, *a.Shares[share.Name], q.Server); err != nil { // the volume may have added grants
		return api.Share{}, err
	}
	if err := f.commit(ctx, st, a.ShareChange); err != nil {
		return api.Share{}, err
	}
	if warning != "" {
		a.notes = append(a.notes, warning)
	}
	out, err := f.show(q.Name)
	out.Warning = strings.Join(a.notes, "; ")
	return out, err
}

// checkService returns an error unless the share's service exists, and its nodes can serve the share.
func (f *shares) checkService(ctx context.Context, st *service.State, share nasconf.Share) error {
	x := st.Services[share.Service]
	if x == nil || !x.IsNAS() {
		return api.Errorf(api.CodeNotFound, "name an existing one with --service, or create one with --size and --ip",
			"NAS service %.80q not found", share.Service)
	}
	server, _ := resource.NASOf(&x.Spec)
	return f.checkNodes(ctx, x.Domain.Allows, checkRequest{Needs: needsOf(share, server.NFS3)})
}

func (f *shares) edit(ctx context.Context, _ api.Principal, req api.Named[api.ShareSettings],
	st *service.State) (api.Share, error) {
	q := req.Body
	old, err := find(st.Sharing.Shares, "share", req.Name)
	if err != nil {
		return api.Share{}, err
	}
	share := withSettings(old, q)
	if err := checkGroups(st, share, nil); err != nil {
		return api.Share{}, err
	}
	if share.SMB && !old.SMB || len(share.NFS) > 0 && len(old.NFS) == 0 {
		if err := f.checkService(ctx, st, share); err != nil {
			return api.Share{}, err
		}
	}
	if err := f.commit(ctx, st, putShare(share)); err != nil {
		return api.Share{}, err
	}
	return f.show(share.Name)
}

// adoptFiles asks the file server to give the share's public files its permissions.
func (f *shares) adoptFiles(ctx context.Context, _ api.Principal, req api.ByName, st *service.State) (api.Share, error) {
	share, err := find(st.Sharing.Shares, "share", req.Name)
	if err != nil {
		return api.Share{}, err
	}
	servers, err := f.queryCurrentServers(st, share.Service, "share adopt")
	if err != nil {
		return api.Share{}, err
	}
	if files := servers[share.Service].Files; files != nil && !share.Convert && slices.Contains(files.Unconverted, share.Name) {
		return api.Share{}, api.Errorf(api.CodeRefused, advice.Run("share show %s", share.Name),
			"share %s still has the permissions of release 0.3.0, and must be converted first", share.Name)
	}
	f.Cluster().Read(func(v machines.View) { // the server ignores a request for another generation of the data
		share.AdoptionID = Generations(st, v)[share.Service] + "/" + rand.Text()
	})
	if err := f.commit(ctx, st, putShare(share)); err != nil {
		return api.Share{}, err
	}
	return f.show(share.Name)
}

func (f *shares) remove(ctx context.Context, _ api.Principal, req api.ByName, st *service.State) (api.Done, error) {
	share, err := find(st.Sharing.Shares, "share", req.Name)
	if err != nil {
		return api.Done{}, err
	}
	return done("share " + share.Name + " was removed; its files remain on the volume of service " + share.Service),
		f.commit(ctx, st, service.ShareChange{Shares: map[string]*nasconf.Share{share.Name: nil}})
}
