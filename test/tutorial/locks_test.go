package tutorial

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/node/ipc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
	"github.com/blockhouse-san/blockhouse/test/internal/docrun"
)

// The examples of docs/manual/locks.md must behave as documented on three nodes.
func TestLocksPage(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "sqlite3")
	const file = "../../docs/manual/locks.md"
	page, err := os.ReadFile(file)
	must(t, err)
	blocks, err := docrun.Read(file)
	must(t, err)
	c := cluster.New(t, 3).Up()
	dir := t.TempDir()
	env := func(n *cluster.Node) []string {
		return append(os.Environ(), "PATH="+cluster.Bin(t)+":"+dir+":"+os.Getenv("PATH"),
			"BLOCKHOUSE_SOCKET="+filepath.Join(n.Run, "clusterd.sock"))
	}

	cron := regexp.MustCompile(`(?m)^0 2 \* \* \* root (.*)$`).FindSubmatch(page)
	program := regexp.MustCompile("(?s)```go\n(.*?)```").FindSubmatch(page)
	if cron == nil || program == nil {
		t.Fatal("the page has no cron job or no Go example")
	}
	cronJob(t, c, dir, string(cron[1]), env)
	leaders(t, c, dir, string(program[1]))
	for _, b := range blocks {
		for _, cmd := range b.Commands {
			out, code := run(t, env(c.Nodes[0]), "cd "+dir+"\n"+cmd.Text)
			if err := cmd.Check(out, code); err != nil {
				t.Errorf("docs/manual/locks.md: %v", err)
			}
		}
	}
}

// cronJob runs the job on every node at once. One node does the work, and the others exit silently.
func cronJob(t *testing.T, c *cluster.Cluster, dir, job string, env func(*cluster.Node) []string) {
	t.Helper()
	writeScript(t, filepath.Join(dir, "report"), "#!/bin/sh\necho report >>"+dir+"/reports\n")
	// The job has --wait 0, so it fails on a node whose lock manager has no lease yet.
	for _, n := range c.Nodes {
		c.Wait("the lock manager of "+n.Name+" serves", time.Minute, func() (bool, string) {
			r, err := n.Report(ipc.Locks)
			return err == nil && r.Gate == "serving", fmt.Sprint(err, r.Gate)
		})
	}
	ended := make(chan *exec.Cmd)
	var all []*exec.Cmd
	for _, n := range c.Nodes {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", "exec "+job)
		cmd.Env = env(n)
		out := &strings.Builder{}
		cmd.Stdout, cmd.Stderr, cmd.WaitDelay = out, out, time.Minute
		must(t, cmd.Start())
		all = append(all, cmd)
		go func() {
			err := cmd.Wait()
			if cmd.ProcessState.ExitCode() != 124 && cmd.ProcessState.ExitCode() != 128+15 || out.Len() > 0 {
				t.Errorf("the job ended with %v, %s", err, out)
			}
			ended <- cmd
		}()
	}
	first, second := <-ended, <-ended
	// The others can give up before the winner has started the report.
	reports := filepath.Join(dir, "reports")
	c.Wait("the winner has written its report", time.Minute, func() (bool, string) {
		b, err := os.ReadFile(reports)
		return len(b) > 0, fmt.Sprint(err)
	})
	for _, cmd := range all {
		if cmd != first && cmd != second {
			must(t, cmd.Process.Signal(syscall.SIGTERM)) // it keeps waiting, to allow for late clocks
		}
	}
	<-ended
	if b, err := os.ReadFile(reports); string(b) != "report\n" {
		t.Errorf("want exactly one report from three nodes, got %q, %v", b, err)
	}
}

// leaders builds the page's example program and checks that a second instance becomes the leader
// when the first is killed.
func leaders(t *testing.T, c *cluster.Cluster, dir, program string) {
	t.Helper()
	src, bin := filepath.Join(dir, "main.go"), filepath.Join(dir, "leader")
	text := `package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/blockhouse-san/blockhouse/dlm"
)

func lead(token uint64) { fmt.Println(token) }

` + strings.ReplaceAll(program, "dlm.Socket", "os.Args[1]")
	must(t, os.WriteFile(src, []byte(text), 0o600))
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", bin, src).CombinedOutput(); err != nil {
		t.Fatalf("build the page's program: %v\n%s", err, out)
	}

	start := func(n *cluster.Node) (*exec.Cmd, *bufio.Reader) {
		cmd := exec.CommandContext(t.Context(), bin, filepath.Join(n.Run, dlm.SocketName))
		out, err := cmd.StdoutPipe()
		must(t, errors.Join(err, cmd.Start()))
		return cmd, bufio.NewReader(out)
	}
	var tokens [2]uint64
	one, stdout := start(c.Nodes[0])
	_, err := fmt.Fscan(stdout, &tokens[0])
	must(t, err)
	two, stdout := start(c.Nodes[1])
	must(t, one.Process.Kill())
	_, err = fmt.Fscan(stdout, &tokens[1])
	must(t, err)
	if tokens[1] <= tokens[0] {
		t.Errorf("the second leader has token %d, and the first had %d", tokens[1], tokens[0])
	}
	must(t, two.Process.Kill())
	_, _ = one.Wait(), two.Wait()
}
