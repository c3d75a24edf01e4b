package verbs

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

const passphraseUsage = "read the passphrase from this file, which must have one line (- is standard input)"

// recordedSavesFormat is the first cluster format that records saves, and that has api.Save.WillConfirm.
const recordedSavesFormat = 4

func (a *app) saveCmd() *cobra.Command {
	const name = "cluster save"
	var file string
	c := a.verb("save FILE", "Back up the cluster configuration to a file", nil)
	c.Long = `Back up the cluster configuration to FILE. The backup contains the nodes, the
volumes with their WWIDs, and the targets, LUNs, ACLs, accounts, portals and
fence devices. It does not contain the data of volumes. If every node loses the
cluster state, restore it with "clusteradm cluster recover FILE".

The file is encrypted with a passphrase of at least 8 bytes, which is read from
--passphrase-file or from standard input. On a terminal, the command prompts for
it twice. The file contains the cluster's keys, so anyone who has both the file
and the passphrase controls the cluster.

FILE is replaced atomically. The command refuses to write more than 64 MiB,
because such a file could not be restored. Changes made after a backup are lost
in a restore, so save again after you change the configuration.`
	c.Example = "  clusteradm cluster save /backup/cluster.bh --passphrase-file /root/passphrase"
	c.RunE = func(c *cobra.Command, args []string) error {
		if sameFile(args[0], file) {
			return usagef("", "%s: %s is the passphrase file: choose another file for the backup", name, args[0])
		}
		phrase, err := a.readSecret(c.Context(), name, file) // the prompt has no deadline
		if err != nil {
			return err
		}
		// The cluster publishes the event cluster.saved when it responds.
		if err := checkWritable(args[0]); err != nil {
			return fmt.Errorf("%s: write %s: %w", name, args[0], err)
		}
		ctx, cancel := context.WithTimeout(c.Context(), a.timeout)
		defer cancel()
		st, err := get(ctx, a, api.RouteGetStatus)
		if err != nil {
			return err
		}
		s, err := a.postSave(c.Context(), api.Save{Passphrase: phrase, WillConfirm: st.Format.InForce >= recordedSavesFormat})
		if err != nil {
			return err
		}
		if err := durable.WriteFile(args[0], s.File, 0o600); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if s.UnconfirmedKeys != "" {
			if _, err := a.postSave(c.Context(), api.Save{StoredKeys: s.UnconfirmedKeys}); err != nil {
				a.warn("the file is complete, but status may advise another save, because the cluster did not record this one: " +
					api.AsError(err).Message)
			}
		}
		if a.format == "json" || a.format == "yaml" {
			s.File, s.UnconfirmedKeys = nil, ""
			return a.writeDoc(a.Out, s)
		}
		fmt.Fprintf(a.Out, "saved the configuration of cluster %s to %s\n", clean(s.Cluster), args[0])
		return nil
	}
	c.ValidArgsFunction = nil // complete file names
	c.Flags().StringVar(&file, "passphrase-file", "", passphraseUsage)
	return c
}

// postSave sends one request of cluster save. Each has its own timeout, because the write between them may be slow.
func (a *app) postSave(ctx context.Context, q api.Save) (api.Saved, error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	return call(ctx, a, api.RouteSaveCluster, q)
}

// checkWritable returns an error if path is a directory, or if no data can be written next to it.
func checkWritable(path string) error {
	if info, err := os.Lstat(path); err == nil && info.IsDir() {
		return syscall.EISDIR
	}
	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".new*")
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, os.Getpagesize()))
	return cmp.Or(err, f.Close(), os.Remove(f.Name()))
}

func sameFile(a, b string) bool {
	x, errA := os.Stat(a)
	y, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(x, y)
}

// restoreArgs holds the arguments of a recovery of the cluster state.
type restoreArgs struct {
	file, passphrase, reset, reason string
	options                         api.RollbackOptions
}

const restoreName = "init --restore"

func (a *app) restore(ctx context.Context, name string, r restoreArgs) error {
	if a.addr != "" {
		return usagef("", "%s: --addr is not supported; run the command on the node itself", name)
	}
	b, err := textfile.ReadFile(r.file, api.MaxSaved)
	if err != nil {
		return fileError(name, err)
	}
	phrase, err := a.passphrase(ctx, name, r.passphrase)
	if err != nil {
		return err
	}

	q := api.Restore{File: b, Passphrase: phrase, Operator: operator(a.Env), Reason: r.reason, RollbackOptions: r.options}
	pctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	p, err := call(pctx, a, api.RoutePlanRestore, q)
	if err != nil {
		return err
	}
	q.Lost = p.Lost
	var warning string
	if p.Lives == "" {
		warning = a.warnOfRisks(restoreRisks(p, r.options))
	}
	if lost := p.Confirmation(); lost != "" {
		fmt.Fprintf(a.Err, "cluster %s, saved on %s\n", clean(p.Cluster), p.Saved.UTC().Format(time.DateTime)+"Z")
		again := advice.Run("%s", name) + " " + advice.Quote(r.file)
		if r.passphrase != "" {
			again += " --passphrase-file " + advice.Quote(r.passphrase)
		}
		if q.Confirm, err = a.askForce(ctx, again+rollbackFlags(r.options), r.reset, lost, p.ForcePlan); err != nil {
			return err
		}
	}
	rctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	d, err := call(rctx, a, api.RouteRestoreCluster, q)
	if err != nil && p.Lives != "" && api.AsError(err).Code == api.CodeTimeout {
		// A node reports a quorum until its lease expires, even if the voters have just been lost.
		return api.Errorf(api.CodeTimeout, "clusteradm status, on "+p.Lives+"; if that node has lost its quorum, repeat the command",
			"%s: nothing was restored, because %s reported a running cluster, but this node has not rejoined that cluster yet: %s",
			name, p.Lives, api.AsError(err).Message)
	}
	if err != nil {
		return err
	}
	d.Warning = warning
	return a.printDone(d, d.Message)
}

// passphrase reads an existing passphrase, so it prompts only once.
func (a *app) passphrase(ctx context.Context, command, file string) (string, error) {
	if f, ok := a.In.(*os.File); ok && file == "" && isTerminal(a.In) {
		return a.readHidden(ctx, f, "passphrase: ")
	}
	return a.readSecret(ctx, command, file)
}
