package volumes

import (
	"context"
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

func (m *Editor) volumeCache(ctx context.Context, who api.Principal, v *storage.Volume, q api.VolumeCache) (api.Volume, error) {
	return m.setSettings(ctx, who, v, api.VolumeSettings{WriteThrough: &q.WriteThrough}, "clusteradm volume cache --help")
}

// refuseLoggedIn returns an error if a host is using the volume. The write cache must not be
// enabled for a host that has already read that there is no write cache.
func (m *Editor) refuseLoggedIn(ctx context.Context, v *storage.Volume) error {
	host, err := m.catalog.LoggedInHost(ctx, v, "enable the write cache of volume "+v.Name)
	if err != nil || host == "" {
		return err
	}
	return api.Errorf(api.CodeRefused, "clusteradm session list",
		"cannot enable the write cache of volume %s while %s is logged in to its target: "+
			"that host would send no flushes until it logs in again", v.Name, host)
}

// LoggedInHost returns a host that is using the volume, or "". An error names the operation.
func (m *Catalog) LoggedInHost(ctx context.Context, v *storage.Volume, operation string) (string, error) {
	p, err := m.ViewWithSessions(ctx, operation)
	if err != nil {
		return "", err
	}
	luns := p.Storage.LUNsOf(v.Config.UUID)
	host := ""
	if v.Disk != nil && len(v.Disk.Hosts) > 0 {
		host = v.Disk.Hosts[0].Name
	}
	for _, l := range p.Leases {
		for _, s := range l.Sessions {
			if slices.ContainsFunc(luns, func(lun storage.LUN) bool { return lun.Target == s.Target }) {
				host = s.Initiator
			}
		}
	}
	return host, nil
}

// cacheWarning returns a warning if a new volume uses the page cache although direct I/O is
// configured.
func cacheWarning(v *api.Volume) string {
	if v.PageCache == "" {
		return ""
	}
	return "the volume uses the page cache on " + v.Primary + ": " + v.PageCache
}
