package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// typedSteps is the maximum number of commands that Type runs for one task. Each command after the
// first is the one that the previous command suggested.
const typedSteps = 4

// Type runs a command line on the node like an operator who relies only on the output. If the
// command is refused, Type runs the command that the error suggests, with any confirmation that it
// requires. It returns a transcript of the commands and their output.
func (n *Node) Type(ctx context.Context, command string) (string, error) {
	var said strings.Builder
	for range typedSteps {
		out, err := n.Command(ctx, command)
		fmt.Fprintf(&said, "%s# %s\n%s", n.Name, command, out)
		if err == nil {
			return said.String(), nil
		}
		_, next, _ := strings.Cut(out, "next: ")
		next, _, _ = strings.Cut(next, "\n")
		// The second wording is that of release 0.2.0 and older.
		if next == "repeat the command with --yes" || next == "the same command with --yes" {
			next = command + " --yes"
		}
		// The hint is "reset NAME and confirm the reset with COMMAND, or …". The node is already
		// powered off, so only COMMAND remains to be run.
		if strings.HasPrefix(next, "reset ") {
			next = next[max(strings.Index(next, "clusteradm "), 0):]
			next, _, _ = strings.Cut(next, ",")
		}
		if !strings.HasPrefix(next, "clusteradm ") || next == command || strings.HasSuffix(next, " --help") {
			return said.String(), err
		}
		command = next
	}
	return said.String(), fmt.Errorf("%d commands were not enough", typedSteps)
}

// Command runs one clusteradm command line on the node and returns its output.
func (n *Node) Command(ctx context.Context, command string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	argv := append([]string{filepath.Join(Bin(n.c.t), "clusteradm")}, strings.Fields(command)[1:]...)
	if n.Index <= len(n.c.namespaces) { // some commands connect to other machines themselves
		argv = n.c.namespaces[n.Index-1].Command(argv...)
	}
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Env = append(os.Environ(), "BLOCKHOUSE_SOCKET="+filepath.Join(n.Run, "clusterd.sock"), "NO_COLOR=1")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// Told runs clusteradm status on the node. It returns the commands that the output suggests, in
// order, and the complete output.
func (n *Node) Told(ctx context.Context) (commands []string, status string) {
	status, _ = n.Command(ctx, "clusteradm status") // an unresponsive daemon suggests no command
	for l := range strings.Lines(status) {
		l = strings.TrimSpace(l)
		if strings.HasPrefix(l, "upgrade: ") {
			l = l[max(strings.LastIndex(l, "clusteradm "), 0):]
		}
		if strings.HasPrefix(l, "clusteradm ") && !slices.Contains(commands, l) {
			commands = append(commands, l)
		}
	}
	return commands, status
}
