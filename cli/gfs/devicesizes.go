package gfs

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// sizeWait is how long gfs2_grow waits for the hosts to report a device that has just grown.
const sizeWait = 15 * time.Second

// awaitDeviceSize returns an error if a host has mounted the filesystem with the given lock table from a
// device of less than size bytes. That host would panic when it reads a new resource group (SAFETY §5.18).
// A cluster that cannot be queried does not prevent the growth, because corosync may control the filesystem.
func (a *App) awaitDeviceSize(ctx context.Context, table string, size int64, limit time.Duration) error {
	var small []string
	for end := time.Now().Add(limit); ; {
		if f, err := a.sharedFilesystem(ctx, table); err == nil {
			small = slices.DeleteFunc(slices.Sorted(maps.Keys(f.DeviceSizes)), func(n string) bool { return f.DeviceSizes[n] >= size })
		}
		if len(small) == 0 {
			return ctx.Err()
		}
		if !time.Now().Before(end) || (env.Real{}).Sleep(ctx, 250*time.Millisecond) != nil {
			return fmt.Errorf("the device does not have its new size on %s, which would crash when the filesystem grows\n"+
				"next: run lvchange --refresh there for a logical volume, or rescan the disk; then repeat the command",
				strings.Join(small, ", "))
		}
	}
}

// sharedFilesystem returns the cluster's view of the filesystem with a lock table. It is empty if no host has mounted it.
func (a *App) sharedFilesystem(ctx context.Context, table string) (api.Filesystem, error) {
	client := api.Dial(a.Socket)
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	all, err := api.Call(ctx, client, api.RouteListFilesystems, api.None{})
	for _, f := range all.Items {
		if f.Table == table {
			return f, err
		}
	}
	return api.Filesystem{}, err
}
