package filesystems

import (
	"cmp"
	"context"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/node/core/status"
)

// adopt records a filesystem on an existing volume. One of its hosts then reads and prepares it.
func (f *filesystems) adopt(ctx context.Context, _ api.Principal, req api.Named[api.FilesystemAdopt],
	all records) (api.ManagedFilesystem, error) {
	q := req.Body
	if q.LogicalVolume != "" {
		return f.adoptLogical(ctx, api.FilesystemCreate{Name: req.Name, LogicalVolume: q.LogicalVolume, Mount: q.Mount,
			Options: q.Options, Hosts: q.Hosts}, all)
	}
	v := f.Storage().VolumeByName(req.Name)
	if v == nil {
		return api.ManagedFilesystem{}, status.VolumeNotFound(req.Name)
	}
	if !validName.MatchString(v.Name) || v.Owner != "" {
		return api.ManagedFilesystem{}, api.Errorf(api.CodeRefused, advice.Run("volume rename %s NAME", v.Name)+
			", or clone the volume without a tenant",
			"cannot adopt volume %s: it must not belong to a tenant, and its name must be 1 to 30 letters, digits, '-' or '_'", v.Name)
	}
	wanted := api.FilesystemCreate{Name: v.Name, Mount: q.Mount, Options: q.Options, Hosts: q.Hosts}
	if err := validateMount(&wanted, "adopt"); err != nil {
		return api.ManagedFilesystem{}, err
	}
	r := all[v.Name]
	var warning string
	var err error
	switch other, _ := f.recordOf(v); {
	case r == nil && other == "":
		if r, warning, err = f.adoptedRecord(ctx, all, v, &wanted); err == nil {
			_, err = f.update(ctx, func(all records) error { all[v.Name] = r; return nil })
		}
	case other != v.Name:
		other = cmp.Or(other, v.Name)
		err = api.Errorf(api.CodeExists, advice.Run("fs show %s", other),
			"cannot adopt volume %s: filesystem %s already has that volume or that name", v.Name, other)
	default:
		wanted.Size = r.Size
		err = r.checkRepeated(&wanted)
	}
	if err != nil {
		return api.ManagedFilesystem{}, err
	}
	return f.request(ctx, v.Name, (*record).mountOnAllHosts, warning, thinWarning(v))
}

// thinWarning returns a warning if a full disk could cause a filesystem error on v.
func thinWarning(v *storage.Volume) string {
	if v.IsReserved() {
		return ""
	}
	return "the space of volume " + v.Name + " is not reserved, so its writes fail if the disk fills up; " +
		"next: " + advice.Run("volume reserve %s", v.Name)
}

// adoptedRecord returns the record for an existing volume, after checking that nothing else uses it.
func (f *filesystems) adoptedRecord(ctx context.Context, all records, v *storage.Volume,
	q *api.FilesystemCreate) (r *record, warning string, err error) {
	f.Cluster().Read(func(view machines.View) { err = checkUnused(view, v) })
	if err != nil {
		return nil, "", err
	}
	c := f.observe(nil)
	if r, err = f.recordFor(all, c, q); err != nil {
		return nil, "", err
	}
	r.Volume, r.Existing, r.Rollback = v.Config.UUID, true, v.LastRollback
	r.Replicas = len(v.Config.Members()) - len(v.Replacing)
	warning, err = f.checkPrerequisites(ctx, c, r.hostNames(), checkRequest{Mount: q.Mount})
	return r, warning, err
}

// checkUnused returns an error unless v is writable, and no host, service or target uses it.
func checkUnused(view machines.View, v *storage.Volume) error {
	refuse := func(next, why string) *api.Error {
		return api.Errorf(api.CodeRefused, next, "cannot adopt volume %s: %s", v.Name, why)
	}
	switch {
	case v.IsView():
		return refuse("clusteradm snapshot clone VOLUME SNAPSHOT NEW, without --read-only", "it is a read-only view of a snapshot")
	case v.State != storage.Ready || v.Withheld():
		return refuse(advice.Run("volume wait %s", v.Name), "it is not ready, or its contents are being replaced")
	}
	return view.Storage.Uses(v.Config.UUID).Permit(storage.OpAdopt, v.Name)
}

// firstAdoption reports whether no host has read the filesystem of an adopted volume yet.
func (r *record) firstAdoption() bool { return r.Existing && r.Format.Journals == 0 }
