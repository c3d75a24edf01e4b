package verbs

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/export"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/iscsi"
	"github.com/blockhouse-san/blockhouse/multipath"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// heldDisk is a volume that this process holds as a disk of its host. The target created for it has
// a name that is never given to another process. Once the disk is detached, the pending writes of
// this process therefore cannot reach the volume.
type heldDisk struct {
	cl      *api.Client
	request api.DiskAttach
	grant   api.DiskGrant
	claim   io.Closer // shows other local processes that the holder is alive
}

// Timeouts of the requests about a held disk.
const (
	grantCheckTimeout        = 10 * time.Second // for one check that this process still holds the disk
	detachTimeout            = 15 * time.Second // for detaching the disk
	interruptedDetachTimeout = 2 * time.Second  // for detaching it after another interrupt
)

// holdDisk attaches a volume for this process. It takes the volume over from a killed process on
// this host.
func holdDisk(ctx context.Context, cl *api.Client, volume string, shared bool) (*heldDisk, error) {
	name := make([]byte, 8)
	if _, err := rand.Read(name); err != nil {
		return nil, fmt.Errorf("disk serve: %w", err)
	}
	h := &heldDisk{cl: cl, request: api.DiskAttach{Volume: volume, Shared: shared, Process: hex.EncodeToString(name)}}
	before, err := currentGrant(ctx, cl, volume)
	if err != nil {
		return nil, err
	}
	if before != nil {
		if h.claim, err = claimDisk(before); err != nil {
			return nil, err
		}
		h.request.After = before.Process
	}
	if h.grant, err = api.Call(ctx, cl, api.RouteAttachDisk, h.request); err == nil && h.claim == nil {
		if h.claim, err = claimDisk(&h.grant); err != nil {
			return nil, h.detach(ctx, err)
		}
	}
	if err != nil {
		h.releaseClaim()
		return nil, err
	}
	return h, nil
}

// currentGrant returns the grant of the process on this host that holds a volume, or nil if there
// is none. That process may be dead.
func currentGrant(ctx context.Context, cl *api.Client, volume string) (*api.DiskGrant, error) {
	g, err := api.Call(ctx, cl, api.RouteAttachDisk, api.DiskAttach{Volume: volume, Held: true})
	if isNotAttached(err) || err == nil && g.Process == "" {
		return nil, nil
	}
	return &g, err
}

// isNotAttached reports whether err means that the disk is not attached to the host.
func isNotAttached(err error) bool {
	return err != nil && slices.Contains([]api.Code{api.CodeConflict, api.CodeNotFound}, api.AsError(err).Code)
}

// claimDisk claims a disk on this machine, which proves that no other local process holds it.
// Otherwise the error names the process that does.
func claimDisk(g *api.DiskGrant) (io.Closer, error) {
	c, err := export.ClaimWithSecret(g.WWID, g.Initiator, g.Secret)
	var served *export.ServedError
	if errors.As(err, &served) {
		next := "kill " + served.PID + ", which flushes and detaches " + g.Volume
		if served.PID == "?" {
			next = "stop the process that runs " + advice.Run("disk serve %s", g.Volume)
		}
		return nil, api.Errorf(api.CodeConflict, next, "disk %s: %v", g.Volume, err)
	}
	return c, err
}

// checkServed checks whether the process on this host that was granted a volume is still running.
func checkServed(g *api.DiskGrant) (x checkedDisk, err error) {
	x.Volume, x.Size = g.Volume, g.Size
	c, err := export.ClaimWithSecret(g.WWID, g.Initiator, g.Secret)
	var served *export.ServedError
	switch {
	case errors.As(err, &served):
		x.ServedBy = served.PID
	case err != nil:
		return x, fmt.Errorf("find the process that serves disk %s: %w", g.Volume, err)
	default:
		_ = c.Close()
		x.Faults = []hostdisk.Fault{{What: "the \"disk serve\" process that attached this disk has exited without detaching it",
			Next: advice.Run("disk detach %s", g.Volume)}}
	}
	return x, nil
}

func (h *heldDisk) releaseClaim() {
	if h.claim != nil {
		_ = h.claim.Close()
	}
}

// configureExport sets the paths to the disk in o, and the callback that monitors the grant.
func (h *heldDisk) configureExport(o *export.Options) {
	o.Name, o.Look = h.grant.Volume, h.checkGrant
	o.Disk = multipath.Options{Paths: pathsTo(&h.grant), NoPathTimeout: -1, Session: h.session()}
}

func (h *heldDisk) session() initiator.Config {
	return initiator.Config{InitiatorName: h.grant.Initiator,
		CHAP: &iscsi.CHAPCredentials{User: h.grant.User, Secret: []byte(h.grant.Secret)}}
}

func pathsTo(g *api.DiskGrant) (out []multipath.Target) {
	for _, p := range g.Portals {
		out = append(out, multipath.Target{Portal: p.Address, IQN: g.Target, LUN: scsi.LUN(g.LUN)})
	}
	return out
}

// checkGrant implements export.Options.Look.
func (h *heldDisk) checkGrant(ctx context.Context) ([]multipath.Target, error) {
	ctx, cancel := context.WithTimeout(ctx, grantCheckTimeout)
	defer cancel()
	g, err := api.Call(ctx, h.cl, api.RouteAttachDisk,
		api.DiskAttach{Volume: h.request.Volume, Held: true, Process: h.request.Process})
	switch {
	case isNotAttached(err):
		return nil, fmt.Errorf("%w: %s; unflushed writes may be lost", export.ErrLost, api.AsError(err).Message)
	case err != nil && api.AsError(err).Reason == api.ReasonRevoked && h.lockedOut(ctx):
		return nil, fmt.Errorf("%w: %s, and the targets reject the disk's CHAP secret; unflushed writes may be lost",
			export.ErrLost, api.AsError(err).Message)
	case err != nil:
		return nil, err
	case g.Secret != h.grant.Secret:
		return nil, fmt.Errorf("%w: this host's access was revoked, and the disk now has a different CHAP secret",
			export.ErrLost)
	}
	return pathsTo(&g), nil
}

// lockedOut reports whether a target refuses the disk's secret and none accepts it. The cluster
// rejects requests with a replaced token, although the secret stays valid until the new token is
// used.
func (h *heldDisk) lockedOut(ctx context.Context) (refused bool) {
	for _, p := range h.grant.Portals {
		probe, cancel := context.WithTimeout(ctx, grantCheckTimeout/time.Duration(len(h.grant.Portals)))
		s, err := initiator.Login(probe, p.Address, h.grant.Target, h.session())
		if cancel(); err == nil {
			_ = s.Close()
			return false
		}
		refused = refused || refusedLogin(err)
	}
	return refused
}

// shareIfClustered allows other hosts to attach the disk too, if it contains a clustered GFS2
// filesystem.
func (h *heldDisk) shareIfClustered(ctx context.Context, disk interface {
	ReadAt(ctx context.Context, p []byte, off int64) error
}) error {
	if h.grant.Shared || h.grant.Size < ondisk.SBOffset+4096 {
		return nil
	}
	b := make([]byte, 4096)
	if err := disk.ReadAt(ctx, b, ondisk.SBOffset); err != nil {
		return fmt.Errorf("detect the filesystem on %s: %w", h.grant.Volume, err)
	}
	if !isClusteredGFS2(b) {
		return nil
	}
	h.request.GFS2 = true
	_, err := api.Call(ctx, h.cl, api.RouteAttachDisk, h.request)
	return err
}

// isClusteredGFS2 reports whether block is the superblock of a GFS2 filesystem that several hosts
// can mount. Without cluster locks, several hosts would corrupt the filesystem.
func isClusteredGFS2(block []byte) bool {
	var sb ondisk.Superblock
	return binary.BigEndian.Uint32(block) == ondisk.Magic && sb.Decode(block) == nil &&
		ondisk.CString(sb.LockProto[:]) != "lock_nolock"
}

// detach detaches the disk if this process still holds it. It returns err, extended with an
// explanation if detaching failed.
func (h *heldDisk) detach(ctx context.Context, err error) error {
	return h.detachInterruptibly(context.WithoutCancel(ctx), err)
}

// detachInterruptibly is like detach, but continues only for interruptedDetachTimeout once hurry is
// done.
func (h *heldDisk) detachInterruptibly(hurry context.Context, err error) error {
	defer h.releaseClaim()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(hurry), detachTimeout)
	defer cancel()
	last := time.AfterFunc(detachTimeout, cancel)
	defer last.Stop()
	defer context.AfterFunc(hurry, func() { last.Reset(interruptedDetachTimeout) })()
	back := detachServed(ctx, h.cl, h.request.Volume, h.request.Process)
	// the cluster may be electing a leader
	for back != nil && api.AsError(back).Reason != api.ReasonRevoked && wait(ctx, time.Second) {
		back = detachServed(ctx, h.cl, h.request.Volume, h.request.Process)
	}
	if back == nil {
		return err
	}
	text := fmt.Sprintf("volume %s is still attached to this host because detaching it failed: %v", h.request.Volume, back)
	next := advice.Run("disk detach %s", h.request.Volume)
	if api.AsError(back).Reason == api.ReasonRevoked {
		text = fmt.Sprintf("cannot detach %s, because this token is no longer valid: if it was revoked, the disk is already "+
			"detached; if it was replaced, the disk is still attached", h.request.Volume)
		next = "if the token was replaced, repeat this command with the new token, or run " + next + " --host " +
			advice.Quote(h.grant.Host) + " on a node"
	}
	if err != nil {
		text = err.Error() + "; " + text
	}
	return api.Errorf(api.AsError(back).Code, next, "%s", text)
}

// detachServed detaches a volume that a process on this host holds.
func detachServed(ctx context.Context, cl *api.Client, volume, process string) error {
	_, err := api.Call(ctx, cl, api.RouteDetachDisk, api.DiskDetach{Volume: volume, Host: "-", Process: process})
	if isNotAttached(err) {
		return nil
	}
	return err
}

// detachDead detaches a volume that was held by a killed process on this host, and reports whether
// there was such a process. Unless force is set, it fails while the process is running.
func detachDead(ctx context.Context, cl *api.Client, volume string, force bool) (done bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, grantCheckTimeout)
	defer cancel()
	g, err := currentGrant(ctx, cl, volume)
	if err != nil || g == nil {
		return false, nil // the caller's next request reports any error
	}
	c, err := claimDisk(g)
	if err != nil && !force {
		return false, err
	}
	if err == nil {
		defer c.Close()
	}
	return true, detachServed(ctx, cl, volume, g.Process)
}
