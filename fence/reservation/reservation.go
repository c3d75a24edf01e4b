// Package reservation implements the built-in fence agent "scsi". Like fence_scsi, it fences with
// SCSI persistent reservations, but it needs no external program. Every node registers its own key
// with a disk, one node reserves the disk for registrants only, and fencing removes the victim's
// key.
//
// The keys match those of fence_scsi with key_value=hash, so both agents can be used on the same
// disk. There are three differences. A node whose own key is missing refuses to fence, because it
// has been fenced itself. A dm-multipath disk is registered through each of its paths. A disk may
// be an iscsi:// URL, for nodes whose kernel does not have the disk attached.
//
// This kind of fencing has a limitation that follows from the standard. If a REGISTER from the
// victim is still in flight when its key is removed, the REGISTER restores the key. So nodes
// register only while they hold a lease, and target-level fencing remains the first method.
package reservation

import (
	"context"
	"crypto/md5" //nolint:gosec // a name's short form, as fence_scsi makes it, and no secret
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// Name is the agent name that fence devices use.
const Name = "scsi"

// Config identifies the node for which the agent acts.
type Config struct {
	Cluster   string // cluster name, which determines half of every key
	Node      string // this node, whose key is used for commands
	Initiator string // this node's initiator name; needed only for iscsi:// disks
}

// Agent implements agent.Builtin. It is safe for concurrent use.
type Agent struct {
	cfg  Config
	meta *agent.Metadata
}

const metadata = `<resource-agent name="scsi" shortdesc="SCSI persistent reservations, built in"><parameters>
<parameter name="action" required="1"><content type="string" default="off"/></parameter>
<parameter name="devices" required="1"><content type="string"/><shortdesc>Comma-separated list of disks: /dev/disk/by-id/… or iscsi://HOST/IQN/LUN</shortdesc></parameter>
<parameter name="aptpl"><content type="boolean" default="0"/><shortdesc>Keep registrations across a power loss of the disk</shortdesc></parameter>
<parameter name="username" obsoletes="login"><content type="string"/><shortdesc>CHAP user of iscsi:// disks</shortdesc></parameter>
<parameter name="password" obsoletes="passwd"><content type="string"/><shortdesc>CHAP secret of iscsi:// disks</shortdesc></parameter>
<parameter name="plug" obsoletes="port"><content type="string"/><shortdesc>Name of the node to fence or unfence</shortdesc></parameter>
</parameters><actions><action name="on" on_target="1" automatic="1"/><action name="off"/><action name="status"/><action name="monitor"/><action name="metadata"/><action name="validate-all"/></actions></resource-agent>`

// New returns the agent. It opens no disk.
func New(cfg Config) (*Agent, error) {
	m, err := agent.ParseMetadata([]byte(metadata))
	if err != nil {
		return nil, err
	}
	return &Agent{cfg: cfg, meta: m}, nil
}

// Metadata implements agent.Builtin.
func (a *Agent) Metadata() *agent.Metadata { return a.meta }

// Key returns a node's reservation key: the first four hexadecimal digits of the MD5 hash of the
// cluster name, followed by the first four of the hash of the node name.
func Key(cluster, node string) uint64 {
	half := func(s string) string {
		h := md5.Sum([]byte(s)) //nolint:gosec // see the import
		return hex.EncodeToString(h[:2])
	}
	k, _ := strconv.ParseUint(half(cluster)+half(node), 16, 64) // eight hexadecimal digits
	return k
}

// Do implements agent.Builtin.
func (a *Agent) Do(ctx context.Context, act agent.Action, params map[string]string, out io.Writer) error {
	names := strings.FieldsFunc(params["devices"], func(r rune) bool { return r == ',' || r == ' ' })
	if len(names) == 0 {
		return errors.New("the devices option must name at least one disk")
	}
	node := params["nodename"]
	if node == "" {
		node = params["plug"]
	}
	mine, key := Key(a.cfg.Cluster, a.cfg.Node), Key(a.cfg.Cluster, node)
	if node == "" && act != agent.Monitor && act != agent.ValidateAll {
		return errors.New("the node to fence is missing")
	}
	if act == agent.Off && key == mine {
		return fmt.Errorf("node %s has the same reservation key as this node, %#x", node, key)
	}
	var errs []error
	with := 0 // number of disks that have the node's key
	for _, name := range names {
		if act == agent.ValidateAll {
			errs = append(errs, a.check(name, params))
			continue
		}
		err := a.each(ctx, name, params, func(d *disk) error {
			// The tests of the device fail too, because the kernel may log in after the unfencing. A fence must still work.
			if act != agent.Off {
				if err := refuseKernelDisk("/sys", name); err != nil {
					return err
				}
			}
			switch act {
			case agent.On:
				return d.admit(ctx, key, params["aptpl"], out)
			case agent.Off:
				return d.fence(ctx, mine, key, params["aptpl"], out)
			default:
				keys, err := d.keys(ctx)
				if slices.Contains(keys, key) {
					with++
				}
				return err
			}
		})
		// Continue with the other disks, because a lost node should reach as few of them as
		// possible.
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", name, err))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return err
	}
	if act == agent.Status && with == 0 {
		return fmt.Errorf("node %s: its key %#x is not registered on any disk: %w", node, key, agent.ErrOff)
	}
	return nil
}

func (a *Agent) each(ctx context.Context, name string, params map[string]string, do func(*disk) error) error {
	d, err := a.open(ctx, name, params)
	if err != nil {
		return err
	}
	return errors.Join(do(d), d.close())
}

// disk is one logical unit.
type disk struct {
	name string
	// paths are this node's I_T nexuses to the disk. Each has its own registration.
	paths []path
	// others, if not nil, registers the key for this node's additional nexuses.
	others func(ctx context.Context, register func(path) error) error
}

// path is one I_T nexus. exec returns the number of bytes read. A status other than GOOD is
// returned as an *initiator.StatusError. Any other error means that the outcome of the command is
// unknown.
type path interface {
	exec(ctx context.Context, c *scsi.CDB, out, in []byte) (int, error)
	close() error
}

func (d *disk) close() error {
	var errs []error
	for _, p := range d.paths {
		errs = append(errs, p.close())
	}
	return errors.Join(errs...)
}

// admit registers this node's key through all paths. If the disk has no reservation, it reserves
// the disk for registrants only.
func (d *disk) admit(ctx context.Context, key uint64, aptpl string, out io.Writer) error {
	register := func(p path) error { return register(ctx, p, key, aptpl) }
	for _, p := range d.paths {
		if err := register(p); err != nil {
			return err
		}
	}
	if d.others != nil {
		if err := d.others(ctx, register); err != nil {
			return err
		}
	}
	typ, err := d.reserved(ctx)
	if err == nil && typ == 0 {
		err = reserveOut(ctx, d.paths[0], scsi.SAReserve, scsi.PRWriteExclusiveRegOnly, &scsi.PROut{Key: key})
		if err == nil || errors.Is(err, initiator.ErrReservation) { // another node may have reserved it first
			typ, err = d.reserved(ctx)
		}
	}
	if err != nil {
		return err
	}
	if !typ.Registrants() {
		return fmt.Errorf("another initiator holds a reservation (%v) that excludes other registrants, "+
			"so this node could not write", typ)
	}
	keys, err := d.keys(ctx)
	if err == nil && !slices.Contains(keys, key) {
		err = fmt.Errorf("key %#x was removed right after it was registered", key)
	}
	if err == nil {
		fmt.Fprintf(out, "%s: registered key %#x, reservation type: %v\n", d.name, key, typ)
	}
	return err
}

// fence removes the victim's key and aborts the victim's in-flight commands.
func (d *disk) fence(ctx context.Context, mine, victim uint64, aptpl string, out io.Writer) error {
	keys, err := d.keys(ctx)
	if err != nil {
		return err
	}
	if !slices.Contains(keys, mine) {
		return fmt.Errorf("this node's own key %#x is not registered: "+
			"the node has been fenced or was never unfenced (run clusteradm fence unfence)", mine)
	}
	// Register again, because the path may have a different nexus than during unfencing. The
	// command also waits until an earlier PREEMPT AND ABORT whose response was lost has finished
	// aborting, because a disk processes PERSISTENT RESERVE OUT commands one at a time.
	if err := register(ctx, d.paths[0], mine, aptpl); err != nil {
		return err
	}
	if slices.Contains(keys, victim) {
		if err := reserveOut(ctx, d.paths[0], scsi.SAPreemptAndAbort, scsi.PRWriteExclusiveRegOnly,
			&scsi.PROut{Key: mine, NewKey: victim}); err != nil {
			return err
		}
	}
	if keys, err = d.keys(ctx); err != nil {
		return err
	}
	if slices.Contains(keys, victim) {
		return fmt.Errorf("key %#x is still registered", victim)
	}
	typ, err := d.reserved(ctx)
	if err != nil {
		return err
	}
	if typ == 0 {
		return errors.New("the disk has no reservation, so any initiator can write to it (run clusteradm fence unfence)")
	}
	fmt.Fprintf(out, "%s: removed key %#x, reservation type: %v\n", d.name, victim, typ)
	return nil
}

func register(ctx context.Context, p path, key uint64, aptpl string) error {
	on := slices.Contains([]string{"1", "yes", "on", "true"}, strings.ToLower(aptpl))
	return reserveOut(ctx, p, scsi.SARegisterAndIgnoreKey, 0, &scsi.PROut{NewKey: key, APTPL: on})
}

func reserveOut(ctx context.Context, p path, sa int, typ scsi.PRType, list *scsi.PROut) error {
	b := list.Bytes(sa)
	c, err := scsi.PersistentReserveOut(sa, typ, uint32(len(b)))
	if err != nil {
		return err
	}
	_, err = do(ctx, p, &c, b, nil)
	return err
}

// readIn runs a PERSISTENT RESERVE IN through the first path that responds.
func (d *disk) readIn(ctx context.Context, sa int) (b []byte, err error) {
	for _, p := range d.paths {
		buf := make([]byte, 32<<10)
		var c scsi.CDB
		if c, err = scsi.PersistentReserveIn(sa, uint16(len(buf))); err != nil {
			return nil, err
		}
		var n int
		if n, err = do(ctx, p, &c, nil, buf); err == nil {
			return buf[:n], nil
		}
	}
	return nil, err
}

func (d *disk) keys(ctx context.Context) ([]uint64, error) {
	b, err := d.readIn(ctx, scsi.SAReadKeys)
	if err != nil {
		return nil, err
	}
	_, keys, err := scsi.ParseReadKeys(b)
	return keys, err
}

// reserved returns the type of the reservation, or 0 if there is none.
func (d *disk) reserved(ctx context.Context) (scsi.PRType, error) {
	b, err := d.readIn(ctx, scsi.SAReadReservation)
	if err != nil {
		return 0, err
	}
	_, _, typ, err := scsi.ParseReadReservation(b)
	return typ, err
}

// do runs a command, and retries while the disk reports a temporary condition under which it did
// not execute the command.
func do(ctx context.Context, p path, c *scsi.CDB, out, in []byte) (int, error) {
	for attentions := 0; ; {
		n, err := p.exec(ctx, c, out, in)
		if err == nil {
			return n, nil
		}
		err = fmt.Errorf("%s: %w", c.Cmd.Name, err)
		var se *initiator.StatusError
		if !errors.As(err, &se) {
			return 0, err
		}
		switch {
		case se.Sense != nil && se.Sense.Key == scsi.UnitAttention && attentions < 16:
			attentions++
			continue
		case se.Status == scsi.StatusBusy, se.Status == scsi.StatusTaskSetFull,
			se.Sense != nil && se.Sense.Key == scsi.NotReady && se.Sense.Code == scsi.ASCTransition:
		default:
			return 0, err
		}
		t := time.NewTimer(100 * time.Millisecond)
		select {
		case <-t.C:
		case <-ctx.Done():
			t.Stop()
			return 0, fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}
