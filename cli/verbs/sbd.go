package verbs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/sbd"
	"github.com/blockhouse-san/blockhouse/internal/env"
)

// SBDMain implements the compatibility command sbd. It supports sbd's device operations, with the
// same options and output.
func SBDMain(ctx context.Context, args []string, o IO) int {
	return Run(ctx, "sbd", append([]string{"sbd"}, args...), o)
}

// sbdSlot and sbdHeader are the documents of -o json.
type sbdSlot struct {
	Device  string `json:"device"`
	Slot    int    `json:"slot"`
	Node    string `json:"node"`
	Message string `json:"message"`
	From    string `json:"from"`
}

type sbdHeader struct {
	Device     string        `json:"device"`
	Version    string        `json:"version"`
	UUID       string        `json:"uuid"`
	Slots      int           `json:"slots"`
	SectorSize uint32        `json:"sector_size"`
	Watchdog   time.Duration `json:"watchdog_ns"`
	Allocate   time.Duration `json:"allocate_ns"`
	Loop       time.Duration `json:"loop_ns"`
	MsgWait    time.Duration `json:"msgwait_ns"`
}

func sbdHeaderOf(device string, h sbd.Header) sbdHeader {
	return sbdHeader{device, fmt.Sprintf("%d.%d", h.Version, h.Minor), h.UUID.String(), int(h.Slots), h.SectorSize,
		h.Timeouts.Watchdog, h.Timeouts.Allocate, h.Timeouts.Loop, h.Timeouts.MsgWait}
}

// diskError maps the errors of shared disks to exit codes.
func diskError(err error, next string, codes map[error]api.Code) error {
	var e *api.Error
	var st exitStatus
	if err == nil || errors.Is(err, context.Canceled) || errors.Is(err, os.ErrPermission) || errors.As(err, &e) ||
		errors.As(err, &st) {
		return err
	}
	if errors.Is(err, syscall.EBUSY) {
		return api.Errorf(api.CodeConflict, cmp.Or(next, "clusteradm volume list"),
			"%v: the device is mounted or is the backing store of a volume", err)
	}
	for e, c := range codes {
		if errors.Is(err, e) {
			return api.Errorf(c, next, "%v", err)
		}
	}
	return api.Errorf(api.CodeInternal, next, "%v", err)
}

func sbdError(err error) error {
	return diskError(err, "", map[error]api.Code{sbd.ErrNoSlot: api.CodeNotFound, os.ErrNotExist: api.CodeNotFound,
		sbd.ErrFormat: api.CodeNotFound,
		sbd.ErrParam:  api.CodeUsage, sbd.ErrMsgWait: api.CodeUsage, context.DeadlineExceeded: api.CodeTimeout})
}

// sbdDevices lists the devices that a command works on.
type sbdDevices []string

// each runs f on every device, in order.
func (l sbdDevices) each(write bool, f func(*sbd.Disk) error) error {
	if len(l) == 0 {
		return usagef("clusteradm sbd -d /dev/disk/by-id/… list", "sbd: --device is required")
	}
	for _, p := range l {
		d, err := sbd.Open(p, write)
		if err == nil {
			err = errors.Join(f(d), d.Close())
		}
		if err != nil {
			return sbdError(err)
		}
	}
	return nil
}

// plain reports whether to print sbd's own text format.
func (a *app) plain() bool { return a.format == "table" || a.format == "wide" }

func (a *app) sbdCmd() *cobra.Command {
	var devices sbdDevices
	list := a.verb("list", "List the slots of the nodes and their messages", func(context.Context, []string) error {
		l := api.List[sbdSlot]{Items: []sbdSlot{}}
		err := devices.each(false, func(d *sbd.Disk) error {
			slots, err := d.List()
			for _, s := range slots {
				l.Items = append(l.Items, sbdSlot{d.Path(), s.Number, s.Node, s.Message.String(), s.From})
			}
			if a.plain() {
				_, _ = io.WriteString(a.Out, sbd.ListText(slots))
			}
			return err
		})
		if err != nil || a.plain() {
			return err
		}
		return printList(a, l, view[sbdSlot]{kind: "SBDSlot", name: func(s sbdSlot) string { return s.Node }})
	})
	dump := a.verb("dump", "Show the header of an SBD device", func(context.Context, []string) error {
		return devices.each(false, func(d *sbd.Disk) error {
			h, err := d.Header()
			if err != nil {
				return err
			}
			if a.plain() {
				_, err = io.WriteString(a.Out, h.Dump(d.Path()))
				return err
			}
			return a.writeObject(a.Out, "SBDDevice", sbdHeaderOf(d.Path(), h))
		})
	})
	alloc := a.verb("allocate NODE",
		"Allocate a slot for a node; a node that monitors the device does this automatically",
		func(ctx context.Context, args []string) error {
			return devices.each(true, func(d *sbd.Disk) error {
				_, err := d.Allocate(ctx, env.Real{}, args[0])
				return err
			})
		})
	c := a.group(&cobra.Command{Use: "sbd", Short: "Manage SBD devices for fencing through a shared disk"},
		a.sbdCreate(&devices), list, dump, alloc, a.sbdMessage(&devices))
	c.Long = `Manage SBD (storage-based death) devices. The options, the output and the disk
format are those of sbd(8), so both tools can use the same device.

A node monitors its slot if its clusterd.toml has the sections [watchdog] and
[sbd]. The fence agent "sbd" fences a node by writing a message to its slot:

    clusteradm sbd -d /dev/disk/by-id/wwn-0x5000c500a0b1c2d3 create
    clusteradm fence device add pill sbd
    clusteradm fence method set n3 disk=pill`
	c.PersistentFlags().StringArrayVarP((*[]string)(&devices), "device", "d", nil,
		"path of the SBD device; may be given up to three times")
	return c
}

func (a *app) sbdCreate(devices *sbdDevices) *cobra.Command {
	t := sbd.DefaultTimeouts
	var watchdog, allocate, loop, msgwait int
	c := a.verb("create", "Format SBD devices, erasing their contents", func(ctx context.Context, _ []string) error {
		for _, x := range []struct {
			to *time.Duration
			s  int
		}{{&t.Watchdog, watchdog}, {&t.Allocate, allocate}, {&t.Loop, loop}, {&t.MsgWait, msgwait}} {
			*x.to = time.Duration(x.s) * time.Second
		}
		return devices.each(true, func(d *sbd.Disk) error {
			h, err := d.Create(t, uuid.New(), false)
			if errors.Is(err, sbd.ErrInUse) {
				if err := a.confirm(ctx, "erase all data on "+d.Path()); err != nil {
					return err
				}
				h, err = d.Create(t, uuid.New(), true)
			}
			if err != nil {
				return err
			}
			if a.plain() {
				fmt.Fprintf(a.Err, "formatted %s as an SBD device: watchdog %v, msgwait %v\n", d.Path(),
					h.Timeouts.Watchdog, h.Timeouts.MsgWait)
				return nil
			}
			return a.writeObject(a.Out, "SBDDevice", sbdHeaderOf(d.Path(), h))
		})
	})
	f := c.Flags()
	f.IntVarP(&watchdog, "watchdog", "1", int(t.Watchdog/time.Second),
		"watchdog timeout in seconds; watchdog.timeout in clusterd.toml must not be longer")
	f.IntVarP(&allocate, "allocate", "2", int(t.Allocate/time.Second),
		"seconds to wait before a newly allocated slot counts as owned")
	f.IntVarP(&loop, "loop", "3", int(t.Loop/time.Second), "seconds between two checks of the slot for messages")
	f.IntVarP(&msgwait, "msgwait", "4", int(t.MsgWait/time.Second),
		"seconds to wait after sending a message before the node counts as fenced; at least twice --watchdog")
	return c
}

func (a *app) sbdMessage(devices *sbdDevices) *cobra.Command {
	var node string
	c := &cobra.Command{
		Use: "message NODE MESSAGE", Short: "Send a message to a node: test, reset, off, crashdump, exit or clear",
		Args:              argsOf("message NODE MESSAGE"),
		ValidArgsFunction: cobra.NoFileCompletions,
		Long: `Write a message to the slot of a node. MESSAGE is test, reset, off, crashdump,
exit or clear.

The messages reset, off and crashdump stop the node immediately. For these, the
command waits until msgwait has elapsed and the node counts as fenced,
regardless of --timeout.`,
		RunE: func(c *cobra.Command, args []string) error {
			m, err := sbd.ParseMessage(args[1])
			if err != nil {
				return sbdError(err)
			}
			if !m.Kills() {
				return devices.each(true, func(d *sbd.Disk) error { return d.Send(args[0], node, m) })
			}
			var disks []*sbd.Disk
			defer func() {
				for _, d := range disks {
					_ = d.Close() // every write was verified by reading it back
				}
			}()
			for _, p := range *devices {
				d, err := sbd.Open(p, true)
				if err != nil {
					return sbdError(err)
				}
				disks = append(disks, d)
			}
			if err := sbd.Fence(c.Context(), env.Real{}, disks, args[0], node, m); err != nil {
				return sbdError(err)
			}
			return a.printDone(api.Done{}, "sent "+m.String()+" to "+args[0]+", and msgwait has elapsed")
		},
	}
	host, err := os.Hostname()
	if err != nil {
		host = "clusteradm"
	}
	c.Flags().StringVarP(&node, "node", "n", strings.ToLower(host), "name to record as the sender of the message")
	return c
}
