package shares

import (
	"cmp"
	"net/http"
	"reflect"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

func withSettings(s nasconf.Share, q api.ShareSettings) nasconf.Share {
	set(&s.Comment, q.Comment)
	set(&s.SMB, q.SMB)
	set(&s.Guest, q.Guest)
	set(&s.Quota, q.Quota)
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

func (f *shares) create(r *http.Request, st *service.State) (any, error) {
	q, err := httpapi.Decode[api.ShareCreate](r)
	if err != nil {
		return nil, err
	}
	share := withSettings(nasconf.Share{Name: q.Name, Service: cmp.Or(q.Service, q.Name)}, q.Settings)
	if err := validate(st, putShare(share)); err != nil {
		return nil, err
	}
	if old, exists := st.Sharing.Shares[q.Name]; exists && !reflect.DeepEqual(old, share) {
		return nil, api.Errorf(api.CodeExists, "clusteradm share edit --help",
			"share %s already exists with different settings", q.Name).WithReason(api.ReasonMismatch)
	}
	var warning string
	if q.Server != nil {
		warning, err = f.createServer(r, st, share, q.Server)
	} else {
		err = f.checkService(r, st, share)
	}
	if err != nil {
		return nil, err
	}
	if err := f.commit(r.Context(), st, putShare(share)); err != nil {
		return nil, err
	}
	out, err := f.show(q.Name)
	out.Warning = warning
	return out, err
}

// checkService returns an error unless the share's service exists, and its nodes can serve the share.
func (f *shares) checkService(r *http.Request, st *service.State, share nasconf.Share) error {
	x := st.Services[share.Service]
	if x == nil || !x.IsNAS() {
		return api.Errorf(api.CodeNotFound, "name an existing one with --service, or create one with --size and --ip",
			"NAS service %.80q not found", share.Service)
	}
	server, _ := resource.NASOf(&x.Spec)
	return f.checkNodes(r.Context(), x.Domain.Allows, checkRequest{Needs: needsOf(share, server.NFS3)})
}

func (f *shares) edit(r *http.Request, st *service.State) (any, error) {
	q, err := httpapi.Decode[api.ShareSettings](r)
	if err != nil {
		return nil, err
	}
	old, err := find(st.Sharing.Shares, "share", r.PathValue("name"))
	if err != nil {
		return nil, err
	}
	share := withSettings(old, q)
	if share.SMB && !old.SMB || len(share.NFS) > 0 && len(old.NFS) == 0 {
		if err := f.checkService(r, st, share); err != nil {
			return nil, err
		}
	}
	if err := f.commit(r.Context(), st, putShare(share)); err != nil {
		return nil, err
	}
	return f.show(share.Name)
}

func (f *shares) remove(r *http.Request, st *service.State) (any, error) {
	share, err := find(st.Sharing.Shares, "share", r.PathValue("name"))
	if err != nil {
		return nil, err
	}
	return done("share " + share.Name + " was removed; its files remain on the volume of service " + share.Service),
		f.commit(r.Context(), st, service.ShareChange{Shares: map[string]*nasconf.Share{share.Name: nil}})
}
