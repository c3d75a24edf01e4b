package reset

import (
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/config"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
)

// printKept reports what a reset has left on the machine, and how a new cluster imports the replicas.
func printKept(out io.Writer, cfg *config.Config, left *inventory) {
	if reason := left.whyStateStays(); reason != "" {
		fmt.Fprintln(out, reason)
	}
	encrypted := slices.ContainsFunc(left.replicas, func(r *replica) bool { return r.label.Encrypted })
	for _, dir := range asideDirs(cfg.DataDir) {
		line := "kept the cluster state in " + dir
		if needs := needsOf(dir); len(needs) > 0 {
			line += "; its keys may be needed for the replicas of " + strings.Join(needs, ", ")
		}
		fmt.Fprintln(out, printable.Text(line))
		if id, _, _ := identity.Load(dir); encrypted && len(id.ClusterKey) > 0 { // a damaged file has no key
			fmt.Fprintf(out, "to import the keys into a new cluster, run: %s\n",
				advice.Run("volume key import %s", filepath.Join(dir, identity.File)))
		}
	}
	if len(left.replicas) > 0 {
		fmt.Fprintln(out, "to import the replicas into a new cluster, run: clusteradm volume recover")
	}
	if others := foreignFiles(cfg); len(others) > 0 {
		fmt.Fprintf(out, "kept these files in %s, which are not Blockhouse's: %s\n", cfg.DataDir,
			printable.Text(strings.Join(others, ", ")))
	}
}

// printNextSteps reports the end of a reset. id is the identity that the node had, if it had one.
func printNextSteps(out io.Writer, id identity.Identity, started bool) {
	start := ""
	if !started {
		start = "start clusterd, and "
	}
	fmt.Fprintf(out, "this machine is reset; to use it again, %srun: clusteradm init NAME, or clusteradm join HOST\n", start)
	if len(id.Peers) > 0 {
		fmt.Fprintf(out, "if cluster %s continues on its other nodes, run on one of them: %s\n", id.Cluster,
			advice.Run("node replace %s", id.Node))
	}
}

// undoCommand returns the shell command that moves the state in aside back. It does nothing on a member of another
// cluster, whose keys it would overwrite.
func undoCommand(aside string) string {
	dataDir := filepath.Dir(aside)
	return "test ! -e " + advice.Quote(filepath.Join(dataDir, identity.File)) + " && mv -f " + advice.Quote(aside) + "/* " +
		advice.Quote(dataDir)
}
