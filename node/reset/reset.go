// Package reset implements "clusterd reset", which removes what Blockhouse has put on a machine so
// that the machine can create or join a cluster again. It reads only local files and the kernel's
// state, so it works without quorum and without a running daemon.
//
// Replicas are erased only by name. While any replica stays, the cluster state and the keys are moved
// aside, because they may be the only way to decrypt that replica (SAFETY §11.12).
package reset

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/advice"
	"github.com/blockhouse-san/blockhouse/internal/printable"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
)

// Request describes a reset.
type Request struct {
	Config     config.Config
	ConfigFile string
	// OwnsHost is set if the node is the machine's installation, and not an additional node such as
	// that of a demo. Only then does the reset remove the machine's host token and records of disks.
	OwnsHost bool

	// Cluster is the name that the user has typed. A member requires the name of its cluster.
	Cluster string
	// Yes confirms the reset of a machine that is not a member.
	Yes bool
	// Erase lists the replicas to erase, by the name of their volume or by UUID.
	Erase []string
}

// hostTokenFile is where "clusteradm host token install" stores the token.
const hostTokenFile = "/etc/blockhouse/host.json"

// Run resets the machine, and reports to out what it has removed and kept. A refusal changes
// nothing. After an interruption, a repeated call completes the reset.
func Run(ctx context.Context, q Request, out io.Writer) (err error) {
	dir := volumeDirOf(&q.Config)
	found, err := dir.list()
	if err != nil {
		return err
	}
	// A damaged identity must not prevent a reset, but the state is then never deleted.
	id, member, damaged := identity.Load(q.Config.DataDir)
	if _, isIO := errors.AsType[*fs.PathError](damaged); isIO {
		return damaged
	}
	if err := confirm(&q, id, member, found); err != nil {
		return err
	}
	doomed, unknown, err := found.selectNamed(q.Erase)
	if err != nil {
		return err
	}
	if err := errors.Join(checkMovable(q.Config.DataDir), checkUnused(ctx, &q.Config)); err != nil {
		return err
	}
	for _, name := range unknown {
		fmt.Fprintf(out, "warning: this machine has no replica of %q\n", name)
	}

	resume, err := stopDaemon(ctx, &q)
	if err != nil {
		return err
	}
	defer func() {
		started, startErr := resume()
		if err = errors.Join(err, startErr); err == nil {
			printNextSteps(out, id, started, len(doomed) == 0 && len(asideDirs(q.Config.DataDir)) > 0)
		}
	}()
	// A service or a filesystem may have arrived between the first check and the stop.
	if err := checkUnused(ctx, &q.Config); err != nil {
		return err
	}
	if q.OwnsHost {
		if err := resetHost(ctx, out); err != nil {
			return err
		}
	}
	keep := ""
	if damaged != nil {
		keep = "the node's identity file was damaged"
	} else if member {
		keep = unseenReplicas(&q.Config, id.Node)
	}
	return resetFiles(&q.Config, doomed, keep, out)
}

// refusal returns an error with the next step on a line of its own.
func refusal(next, format string, a ...any) error {
	return fmt.Errorf("%s\nnext: %s", fmt.Sprintf(format, a...), next)
}

// confirm returns an error unless the user has named the node's cluster, or has confirmed the reset
// of a machine that has none. The name of a cluster whose state was moved aside is a confirmation too.
func confirm(q *Request, id identity.Identity, member bool, found inventory) error {
	replicas, erase := "", ""
	if len(found.replicas) > 0 {
		replicas = "; the replicas of " + found.replicas.String() + " are kept unless you name them"
		erase = " [--erase VOLUME,...]"
	}
	switch {
	case member && q.Cluster == id.Cluster:
		return nil
	case member && q.Cluster != "":
		return refusal("check that you are on the right machine", "reset: node %s is a member of cluster %s, not of %q",
			id.Node, id.Cluster, q.Cluster)
	case member:
		return refusal("clusterd reset CLUSTER"+erase, "reset: node %s is a member of cluster %s, so you must type that name%s",
			id.Node, id.Cluster, replicas)
	case q.Cluster != "" && slices.Contains(clustersAside(q.Config.DataDir), q.Cluster), q.Yes:
		return nil
	}
	return refusal("clusterd reset --yes"+erase,
		"reset: this machine is not a member of any cluster, so removing its remaining files requires --yes%s", replicas)
}

// noCluster releases nothing, because a machine that starts over no longer contacts its cluster.
type noCluster struct{ hostdisk.Cluster }

func (noCluster) Detach(context.Context, string) error { return nil }

// resetHost removes the host token, and the records, units and settings of disks. The caller has checked
// that no disk is attached.
func resetHost(ctx context.Context, out io.Writer) error {
	host := hostdisk.Host{Warn: func(format string, a ...any) { fmt.Fprintf(out, "warning: "+format+"\n", a...) }}
	volumes, err := host.Volumes()
	for _, volume := range volumes {
		err = errors.Join(err, host.Detach(ctx, noCluster{}, volume, false))
	}
	if err = errors.Join(err, host.RemoveLeftovers(ctx)); err != nil {
		return fmt.Errorf("reset: remove the records of disks: %w", err)
	}
	if err := os.Remove(hostTokenFile); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("reset: %w", err)
	}
	return nil
}

// resetFiles moves the state aside, erases the doomed replicas, and deletes all state unless a replica
// stays or keep gives a reason. The state goes first, so that an interrupted reset never leaves a member
// without its replicas.
func resetFiles(cfg *config.Config, doomed replicaList, keep string, out io.Writer) error {
	if err := errors.Join(moveStateAside(cfg.DataDir, keep), clearRunDir(cfg.RunDir)); err != nil {
		return fmt.Errorf("reset: %w", err)
	}
	dir := volumeDirOf(cfg)
	for _, r := range doomed {
		if err := r.erase(); err != nil {
			return fmt.Errorf("reset: erase the replica of %s: %w", r, err)
		}
		if r.label.Store != "" {
			fmt.Fprintf(out, "kept the backing store %s, because Blockhouse did not create it\n", printable.Text(r.label.Store))
		}
	}
	if len(doomed) > 0 {
		fmt.Fprintf(out, "erased the replicas of %s\n", doomed)
	}

	left, err := dir.list()
	if err != nil {
		return err
	}
	if reason := left.whyStateStays(); reason != "" {
		fmt.Fprintln(out, reason)
	} else if err := errors.Join(deleteAside(cfg.DataDir), dir.Forget()); err != nil {
		return fmt.Errorf("reset: %w", err)
	}
	printKeptState(out, cfg.DataDir, left.replicas)
	if others := foreignFiles(cfg); len(others) > 0 {
		fmt.Fprintf(out, "kept these files in %s, which are not Blockhouse's: %s\n", cfg.DataDir,
			printable.Text(strings.Join(others, ", ")))
	}
	return nil
}

// printKeptState reports the state that was moved aside, and how a new cluster imports the replicas that are left.
func printKeptState(out io.Writer, dataDir string, left replicaList) {
	encrypted := slices.ContainsFunc(left, func(r *replica) bool { return r.label.Encrypted })
	for _, dir := range asideDirs(dataDir) {
		if reason := whyKept(dir); reason != "" {
			fmt.Fprintf(out, "kept the cluster state and the keys in %s until you delete that directory, because %s\n", dir,
				printable.Text(reason))
		} else {
			fmt.Fprintf(out, "kept the cluster state and the keys in %s\n", dir)
		}
		if id, _, _ := identity.Load(dir); encrypted && len(id.ClusterKey) > 0 { // a damaged file has no key
			fmt.Fprintf(out, "a new cluster gets the key of the encrypted replicas with: %s\n",
				advice.Run("volume key import %s", filepath.Join(dir, identity.File)))
		}
	}
	if len(left) > 0 {
		fmt.Fprintln(out, "a new cluster imports the replicas with: clusteradm volume adopt")
	}
}

// printNextSteps ends the report. id is the identity that the node had, if it had one.
func printNextSteps(out io.Writer, id identity.Identity, started, reversible bool) {
	start := ""
	if !started {
		start = "start clusterd, and "
	}
	fmt.Fprintf(out, "this machine is reset; to use it again, %srun: clusteradm init NAME, or clusteradm join HOST\n", start)
	if len(id.Peers) > 0 {
		fmt.Fprintf(out, "if cluster %s continues on its other nodes, run on one of them: %s\n", id.Cluster,
			advice.Run("node replace %s", id.Node))
	}
	if id.Node != "" && reversible {
		fmt.Fprintln(out, "to undo the reset instead, stop clusterd, move the kept state back into data_dir, and start clusterd")
	}
}
