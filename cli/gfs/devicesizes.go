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
	client := api.Dial(a.Socket)
	defer client.Close()
	var small []string
	for end := time.Now().Add(limit); ; {
		request, cancel := context.WithTimeout(ctx, claimTimeout)
		all, err := api.Get[api.List[api.Filesystem]](request, client, api.PathFilesystems)
		cancel()
		if err == nil {
			small = smallDevices(all.Items, table, size)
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

// smallDevices returns the hosts of a filesystem whose device has less than size bytes.
func smallDevices(all []api.Filesystem, table string, size int64) []string {
	for _, f := range all {
		if f.Table == table {
			return slices.DeleteFunc(slices.Sorted(maps.Keys(f.DeviceSizes)), func(n string) bool { return f.DeviceSizes[n] >= size })
		}
	}
	return nil
}
