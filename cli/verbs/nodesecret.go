package verbs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/iscsi"
)

func (a *app) nodeChapCmd() *cobra.Command {
	var all bool
	nodes := complete(a, api.RouteListNodes, func(n api.Node) string { return n.Name })
	set := func(on bool, word, short string) *cobra.Command {
		c := a.verb(word+" [NODE...]", short, func(ctx context.Context, args []string) error {
			d, err := call(ctx, a, api.RouteSetNodeSecrets, api.NodeSecretSet{Nodes: args, All: all, On: on})
			if err != nil {
				return err
			}
			return a.printDone(d, "")
		})
		c.Args = func(_ *cobra.Command, args []string) error {
			if all == (len(args) > 0) {
				return usagef(advice.Run("node chap %s --help", word), "node chap %s: specify either node names or --all", word)
			}
			return nil
		}
		c.Flags().BoolVar(&all, "all", false, "apply to all members, including nodes that join later")
		c.ValidArgsFunction = nodes
		return c
	}
	on := set(true, "on", "Require CHAP for the iSCSI initiator of a node")
	on.Long = `Require the iSCSI initiator of a node to log in with its own CHAP secret. The
node gets a new secret each time it is admitted to the cluster, so a fenced node
that resumes cannot log in with its old secret. The initiator can then no longer
log in with any other account.

On the node, "clusteradm node secret" shows the secret or writes it to the
open-iscsi configuration.`
	return a.group(&cobra.Command{Use: "chap", Short: "Manage CHAP authentication for the nodes' own initiators"}, on,
		set(false, "off", "Allow the iSCSI initiator of a node to log in without CHAP"))
}

func (a *app) nodeSecretCmd() *cobra.Command {
	var write bool
	var dir string
	c := a.verb("secret", "Show this node's CHAP secret, or write it to the open-iscsi configuration",
		func(ctx context.Context, _ []string) error {
			s, err := get(ctx, a, api.RouteGetNodeSecret)
			if err != nil {
				return err
			}
			named := dir
			if dir == openiscsi.RecordDir { // the initiator name is never stored in that directory
				named = openiscsi.Dir
			}
			if name, err := openiscsi.InitiatorName(named); err == nil &&
				iscsi.NormalizeName(name) != iscsi.NormalizeName(s.Initiator) {
				fmt.Fprintf(a.Err, "warning: open-iscsi uses the initiator name %s, but the cluster expects %s, "+
					"so target-level fencing cannot block this host. Set InitiatorName=%s in %s\n",
					clean(name), s.Initiator, s.Initiator, filepath.Join(named, "initiatorname.iscsi"))
			}
			if !write {
				if a.format == "json" || a.format == "yaml" {
					return a.writeDoc(a.Out, s)
				}
				for _, l := range authLines(s) {
					fmt.Fprintln(a.Out, l[0]+" = "+l[1])
				}
				return nil
			}
			dirs := []string{dir}
			if dir == openiscsi.Dir {
				dirs = append(dirs, openiscsi.RecordDir)
			}
			n, err := writeRecords(ctx, openiscsi.RecordLock, dirs, s)
			if err != nil {
				return fmt.Errorf("node secret: %w", err)
			}
			if n == 0 {
				return api.Errorf(api.CodeNotFound, "iscsiadm -m discovery -t sendtargets -p ADDRESS",
					"node secret: open-iscsi has no node record for a target of this cluster in %s",
					strings.Join(dirs, " and "))
			}
			return a.printDone(api.Done{Message: fmt.Sprintf("wrote the secret of node incarnation %d to %d open-iscsi "+
				"%s; open sessions use it at their next login", s.Incarnation, n, plural(n, "record"))}, "")
		})
	c.Long = `Show the CHAP secret of this node's initiator, in the format of iscsid.conf. The
secret changes each time the node is admitted to the cluster. The command waits
until the node is admitted.

With --write, the command stores the secret in the open-iscsi node records of
this cluster's targets, and leaves other records unchanged. After a reboot, run:

  clusteradm node secret --write --timeout 2m && iscsiadm -m node --loginall=automatic`
	c.Flags().BoolVar(&write, "write", false, "write the secret to the open-iscsi node records")
	c.Flags().StringVar(&dir, "iscsi-dir", openiscsi.Dir,
		"configuration directory of open-iscsi; node records may also be in "+openiscsi.RecordDir)
	return c
}

// authLines returns the open-iscsi settings with which a session authenticates.
func authLines(s api.NodeSecret) [][2]string {
	return [][2]string{{"node.session.auth.authmethod", "CHAP"}, {"node.session.auth.username", s.User},
		{"node.session.auth.password", s.Secret}}
}

// lockRecords takes open-iscsi's lock.
func lockRecords(ctx context.Context, lock string) (func(), error) {
	unlock, err := openiscsi.Lock(ctx, lock)
	if err != nil && ctx.Err() != nil {
		return nil, api.Errorf(api.CodeTimeout, advice.Shell("ls -l %s.write", lock),
			"another process holds the lock on the open-iscsi records (%s.write)", lock)
	}
	if err != nil {
		return nil, fmt.Errorf("lock the open-iscsi records: %w", err)
	}
	return unlock, nil
}

// writeRecords writes the secret into every open-iscsi record of the cluster's targets, and returns
// the number of records.
func writeRecords(ctx context.Context, lock string, dirs []string, s api.NodeSecret) (n int, err error) {
	unlock, err := lockRecords(ctx, lock)
	if err != nil {
		return 0, err
	}
	defer unlock()
	for _, dir := range dirs {
		k, err := writeRecordsIn(dir, s)
		n += k
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

func writeRecordsIn(dir string, s api.NodeSecret) (n int, err error) {
	targets, err := os.ReadDir(filepath.Join(dir, "nodes"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	for _, t := range targets {
		if !slices.ContainsFunc(s.Targets,
			func(iqn string) bool { return iscsi.NormalizeName(iqn) == iscsi.NormalizeName(t.Name()) }) {
			continue
		}
		err := filepath.WalkDir(filepath.Join(dir, "nodes", t.Name()), func(path string, d fs.DirEntry, err error) error {
			if err != nil || !d.Type().IsRegular() {
				return err
			}
			b, err := textfile.ReadFile(path, textfile.MaxConfig)
			if err != nil {
				return err
			}
			n++
			return durable.WriteFile(path, openiscsi.Set(b, authLines(s)), 0o600)
		})
		if err != nil {
			return n, err
		}
	}
	return n, nil
}
