package hostdisk

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// replacedPortals returns the portals at which this host must log in again with the secret of g.
func replacedPortals(g *api.DiskGrant) (out []api.DiskPortal) {
	all, open := records(g.Target), sessions(g.Target)
	for _, p := range g.Portals {
		addr, port, _ := net.SplitHostPort(p.Address)
		user := ""
		if s := open[p.Address]; s != nil {
			user = readTrimmed(s.dir, "username")
		}
		if b, err := os.ReadFile(all[addr+","+port]); err == nil && loginReplaced(g, b, user) {
			out = append(out, p)
		}
	}
	return out
}

// loginReplaced reports whether a new token of this host, or turning per-node CHAP on or off, has
// replaced the login in an open-iscsi record. The user of the session counts too, because "node secret
// --write" changes only the record. The secret of a node's next incarnation is no replacement, because
// it must keep the previous incarnation out.
func loginReplaced(g *api.DiskGrant, record []byte, sessionUser string) bool {
	switched := func(user string) bool {
		return user != "" && user != "(null)" && // The kernel has no user before the first login.
			strings.EqualFold(user, g.Initiator) != strings.EqualFold(g.User, g.Initiator)
	}
	return g.SecretReplaced && openiscsi.Value(record, "node.session.auth.password") != g.Secret ||
		switched(openiscsi.Value(record, "node.session.auth.username")) || switched(sessionUser)
}

// renewSessions replaces the sessions that were opened with a replaced secret, one path after the
// other. The targets close these sessions, and iscsid would retry them with the old secret. The
// multipath device queues I/O meanwhile, so a mounted filesystem stays usable.
//
// A record changes only after its logout, so an interrupted call is completed by the next one. The
// logins do not delay the next path, because a target locks out an address whose remaining sessions
// keep presenting the old secret. A path that does not come up is left to the caller.
func (h *Host) renewSessions(ctx context.Context, g *api.DiskGrant) error {
	var logins sync.WaitGroup
	defer logins.Wait()
	var errs []error
	for _, p := range replacedPortals(g) {
		h.log("logging in to %s at %s with the new secret", g.Volume, p.Address)
		if _, err := runTool(ctx, "iscsiadm", append(nodeArgs(g.Target, p), "-u")...); err != nil && exitCode(err) != noRecords {
			errs = append(errs, fmt.Errorf("close the session of %s at %s: %w", g.Volume, p.Address, err))
			if exitCode(err) != notConnected { // a restarted iscsid recovers such a session from its record
				continue
			}
		}
		if _, err := ensureNodeRecord(ctx, g, p); err != nil {
			errs = append(errs, err)
			continue
		}
		logins.Go(func() { _, _ = h.loginPortal(ctx, g, p, true) })
	}
	return errors.Join(errs...)
}

// followSecret returns the function that switches an attached disk to its new secret.
// The cluster must first confirm that this host has had the disk without interruption, because
// otherwise the new sessions would deliver stale writes (SAFETY §4.8).
func (h *Host) followSecret(c Cluster, volume string, was *runtimeRecord) func(context.Context) error {
	return func(ctx context.Context) error {
		ask, cancel := context.WithTimeout(ctx, askTime)
		defer cancel()
		g, err := c.Attach(ask, api.DiskAttach{Volume: volume, Held: true, InUse: true, Grant: was.Grant})
		if err != nil {
			return err
		}
		if g.WWID != was.WWID || g.Target != was.Target {
			return accessChanged(volume)
		}
		err = h.renewSessions(ctx, &g)
		if !loggedIn(g.Target) {
			return errors.Join(err, api.Errorf(api.CodeUnreachable, advice.Run("disk check %s", volume),
				"no path to %s is up after its CHAP secret was changed", volume))
		}
		_, failed := h.waitForDevice(ctx, &g)
		return errors.Join(err, failed)
	}
}
