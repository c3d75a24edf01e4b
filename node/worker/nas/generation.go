package nas

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// Clients are protected from older data when a server starts (SAFETY §8.12 and §8.21). This file ends a
// server whose data goes back in time while it runs, so that the service's recovery starts another.

var errOlderData = errors.New("a forced promotion or a rollback has replaced the data under the running file server")

// watchGeneration disconnects and stops the server when its volume leaves a generation. It never accesses
// the volume, on which the main loop may be blocked.
func watchGeneration(ctx context.Context, generation string, stop context.CancelCauseFunc) {
	if !awaitOlderData(ctx, nashost.Inside, generation) {
		return
	}
	link, err := netlink.LinkByName(nashost.LinkName)
	if err == nil {
		err = netlink.LinkDel(link)
	}
	fmt.Fprintln(os.Stderr, errors.Join(err, errOlderData))
	stop(errOlderData)
}

// awaitOlderData reports whether the configuration got another generation of the same volume before ctx was done.
func awaitOlderData(ctx context.Context, in nashost.Instance, generation string) bool {
	volume, _, _ := strings.Cut(generation, ".")
	for seen := os.FileInfo(nil); sleep(ctx, pollInterval); {
		var c nasconf.Config
		now, err := os.Stat(in.Path(nashost.ConfigFile))
		if err != nil || isUnchanged(seen, now) || in.Read(nashost.ConfigFile, &c) != nil { // the main loop reports errors
			continue
		}
		seen = now
		// With another volume, an edit has named the volume of the next start.
		if strings.HasPrefix(c.Generation, volume+".") && c.Generation != generation {
			return true
		}
	}
	return false
}

// isUnchanged reports whether now is the same version of a file as before, which may be nil.
func isUnchanged(before, now os.FileInfo) bool {
	return before != nil && os.SameFile(before, now) && now.ModTime().Equal(before.ModTime())
}
