// Package cli contains all user commands: the noun-verb tree (cli/verbs), the demo, and the
// compatibility commands that are selected by argv[0]. The commands either call clusterd through
// package api or work directly on a device.
package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/blockhouse-san/blockhouse/cli/cman"
	"github.com/blockhouse-san/blockhouse/cli/fenceagent"
	"github.com/blockhouse-san/blockhouse/cli/gfs"
	"github.com/blockhouse-san/blockhouse/cli/iscsiadm"
	"github.com/blockhouse-san/blockhouse/cli/lockrun"
	"github.com/blockhouse-san/blockhouse/cli/lvm"
	"github.com/blockhouse-san/blockhouse/cli/tgt"
	"github.com/blockhouse-san/blockhouse/cli/verbs"
)

// Main runs the command that argv0 names and returns its exit status. If the name is not a
// compatibility command, Main runs clusteradm. SIGINT, SIGTERM and SIGHUP stop the command
// gracefully.
func Main(argv0 string, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	name := filepath.Base(argv0)
	if i := slices.IndexFunc(compatCommands, func(f verbs.CompatCommand) bool { return f.Name == name }); i >= 0 {
		if other := verbs.Installed(name); compatCommands[i].PreferInstalled && other != "" {
			err := unix.Exec(other, append([]string{name}, args...), os.Environ())
			fmt.Fprintf(stderr, "%s: run %s: %v\n", name, other, err)
			return 1
		}
		return compatCommands[i].Main(name, args, stdin, stdout, stderr)
	}
	if lockrun.IsKeeper(args) {
		return lockrun.Keep()
	}
	ctx, stop := signals()
	defer stop()
	return verbs.Run(ctx, "clusteradm", args, verbs.IO{In: stdin, Out: stdout, Err: stderr, CompatCommands: compatCommands})
}

func signals() (context.Context, context.CancelFunc) {
	return signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
}

// compatCommands lists the compatibility commands, which are the names that a link to one of our
// binaries may have.
var compatCommands = allCompatCommands()

func allCompatCommands() []verbs.CompatCommand {
	l := []verbs.CompatCommand{
		{Name: "fence_ack_manual", Binary: "clusteradm", Short: "Confirm that you have reset a lost node (from cman)",
			Main: fenceAck},
		{Name: "fence_manual", Binary: "clusteradm",
			Short: "Confirm that you have reset a lost node; without arguments, " +
				"run as a fence agent that waits for this confirmation", Main: fenceManual},
		{Name: "fence_clusterd", Binary: "clusteradm",
			Short: "Revoke a node's access to the cluster's targets (fence agent for Pacemaker and others)",
			Main:  fenceClusterd},
	}
	l = append(l, verbs.CompatCommand{Name: "sbd", Binary: "clusteradm",
		Short: "Manage SBD devices: create, list, dump, message and allocate (from sbd)",
		Main: func(_ string, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
			ctx, stop := signals()
			defer stop()
			return verbs.SBDMain(ctx, args, verbs.IO{In: stdin, Out: stdout, Err: stderr})
		}})
	l = append(l, verbs.CompatCommand{Name: "lvmconf", Binary: "clusteradm",
		Short: "Enable or disable cluster locking with --enable-cluster or --disable-cluster (from lvm2)",
		Main: func(_ string, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
			ctx, stop := signals()
			defer stop()
			return verbs.LVMConfMain(ctx, args, verbs.IO{In: stdin, Out: stdout, Err: stderr})
		}})
	for _, f := range cman.CompatCommands() {
		l = append(l, verbs.CompatCommand{Name: f.Name, Binary: "clusteradm", Short: f.Short, Main: cman.Main})
	}
	for _, f := range tgt.CompatCommands() {
		l = append(l, verbs.CompatCommand{Name: f.Name, Binary: "clusteradm", Short: f.Short,
			Main: func(_ string, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
				ctx, stop := signals()
				defer stop()
				return f.Main(ctx, args, tgt.IO{In: stdin, Out: stdout, Err: stderr})
			}})
	}
	for _, f := range lvm.CompatCommands() {
		l = append(l, verbs.CompatCommand{Name: f.Name, Binary: "clusteradm",
			Short: verbs.Capitalize(f.Short) + " (from lvm2)", PreferInstalled: true,
			Main: func(name string, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
				ctx, stop := signals()
				defer stop()
				return (&lvm.App{In: stdin, Out: stdout, Err: stderr}).Run(ctx, name, args)
			}})
	}
	for _, f := range []struct {
		name, short string
		main        func(context.Context, []string, iscsiadm.IO) int
	}{
		{"iscsiadm", "Manage iSCSI sessions on a host without a kernel initiator (from open-iscsi)", iscsiadm.Main},
		{"iscsi-iname", "Generate an initiator name (from open-iscsi)",
			func(_ context.Context, args []string, o iscsiadm.IO) int { return iscsiadm.Iname(args, o) }},
	} {
		l = append(l, verbs.CompatCommand{Name: f.name, Binary: "clusteradm", Short: f.short, PreferInstalled: true,
			Main: func(_ string, args []string, _ io.Reader, stdout, stderr io.Writer) int {
				ctx, stop := signals()
				defer stop()
				return f.main(ctx, args, iscsiadm.IO{Out: stdout, Err: stderr})
			}})
	}
	for _, f := range gfs.CompatCommands() {
		l = append(l, verbs.CompatCommand{Name: f.Name, Binary: f.Of, Short: f.Short, Main: gfs.Main})
	}
	return l
}

// fenceManual implements two commands under one name. With arguments, it is the operator's
// confirmation command. Without arguments, it is a fence agent that reads its options from standard
// input.
func fenceManual(argv0 string, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	if len(args) == 0 && !isTerminal(stdin) {
		params, err := fenceagent.Options(stdin)
		if err != nil {
			fmt.Fprintf(stderr, "%s: read standard input: %v\n", argv0, err)
			return 1
		}
		if len(params) > 0 {
			ctx, stop := signals()
			defer stop()
			return fenceagent.Manual(ctx, params, stdout, stderr)
		}
		stdin = strings.NewReader("")
	}
	return fenceAck(argv0, args, stdin, stdout, stderr)
}

func isTerminal(r io.Reader) bool {
	f, ok := r.(*os.File)
	return ok && term.IsTerminal(int(f.Fd()))
}

func fenceClusterd(_ string, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	ctx, stop := signals()
	defer stop()
	return fenceagent.Clusterd(ctx, args, stdin, stdout, stderr)
}

func fenceAck(argv0 string, args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	ctx, stop := signals()
	defer stop()
	return verbs.FenceAckMain(ctx, argv0, args, stdin, stdout, stderr)
}
