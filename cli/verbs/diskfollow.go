package verbs

import (
	"context"
	"fmt"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/hostdisk"
)

// followInterval is how often disk follow compares each disk with its volume.
const followInterval = 5 * time.Second

func (a *app) diskFollowCmd() *cobra.Command {
	c := a.verb("follow", "Keep the paths and sizes of this host's disks up to date", nil)
	c.RunE = func(c *cobra.Command, _ []string) error {
		ctx, stop := signal.NotifyContext(c.Context(), syscall.SIGINT, syscall.SIGTERM)
		defer stop()
		a.followDisks(ctx)
		return nil
	}
	c.Long = `Keep the attached disks of this host up to date until the command is stopped.
The command logs in to a node that has received a replica, logs out of a node
that no longer has one, and grows the device after "volume resize". When the
host has a new token, the command logs in again with the disk's new CHAP secret.

On a host with systemd, "disk attach" starts this command as
blockhouse-disks-follow.service.`
	return c
}

// followDisks follows all disks of this host until ctx ends.
func (a *app) followDisks(ctx context.Context) {
	var mu sync.Mutex // guards a.Err and a.cl
	printf := func(format string, v ...any) {
		mu.Lock()
		defer mu.Unlock()
		fmt.Fprintln(a.Err, clean(fmt.Sprintf(format, v...)))
	}
	host := &hostdisk.Host{Socket: a.socket, Log: printf}
	hostdisk.Watch(ctx, followInterval, host.Volumes, func(ctx context.Context, volume string) error {
		// Each call reads the token again, because another command may have replaced it.
		mu.Lock()
		cl, err := a.hostClient("")
		a.cl = nil
		mu.Unlock()
		if err != nil {
			return err
		}
		defer cl.Close()
		return host.Follow(ctx, hostdisk.Through(cl), volume)
	}, func(volume string, err error) { printf("warning: cannot update disk %s: %v", volume, err) })
}

func (a *app) diskLogoutCmd() *cobra.Command {
	c := a.verb("logout", "Unmount and log out of this host's disks before a shutdown",
		func(ctx context.Context, _ []string) error { return a.host().LogoutAll(ctx) })
	c.Long = `Unmount the disks that were attached with "disk attach", and close their iSCSI
sessions. The volumes stay assigned to this host, and "disk attach --all"
reconnects them.

On a host with systemd, blockhouse-disks-logout.service runs this command at
shutdown.`
	return c
}

// diskUpdateUnitsCmd is run by the package after an upgrade.
func (a *app) diskUpdateUnitsCmd() *cobra.Command {
	c := a.verb("update-units", "Rewrite the systemd units of this host's disks",
		func(ctx context.Context, _ []string) error { return a.host().UpdateUnits(ctx) })
	c.Hidden = true
	return c
}
