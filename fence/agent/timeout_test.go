package agent

import (
	"os"
	"os/exec"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

const keeperEnv = "BLOCKHOUSE_AGENT_DIR"

// An agent and its children are killed in time even if the process that runs the agent is stopped
// or dead and cannot enforce the timeout.
func TestAgentTimesOutWithoutItsCaller(t *testing.T) {
	t.Parallel()
	testproc.Tier(t, testproc.Integration)
	for _, how := range []struct {
		name string
		sig  unix.Signal
	}{{"stopped", unix.SIGSTOP}, {"killed", unix.SIGKILL}} {
		t.Run(how.name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			control := exec.Command(os.Args[0], "-test.run=^TestRunsAnAgent$")
			control.Env = append(os.Environ(), keeperEnv+"="+dir)
			if err := control.Start(); err != nil {
				t.Fatal(err)
			}
			defer func() {
				_ = control.Process.Kill()
				_ = control.Wait()
			}()
			pid := readPID(t, dir+"/pid")
			if err := control.Process.Signal(how.sig); err != nil {
				t.Fatal(err)
			}
			gone(t, pid)
		})
	}
}

// TestRunsAnAgent is the control process of TestAgentTimesOutWithoutItsCaller.
func TestRunsAnAgent(t *testing.T) {
	dir := os.Getenv(keeperEnv)
	testproc.OnlyIf(t, dir != "", "child process of TestAgentTimesOutWithoutItsCaller")
	r := script(t, "fence_fake", plainParams, plainActions,
		`trap '' TERM HUP; sh -c 'trap "" TERM HUP; echo $$ >`+dir+`/p.new; mv `+dir+`/p.new `+dir+
			`/pid; exec sleep 1000'; sleep 1000`)
	// On a busy machine the timeout can expire before the agent has started its child.
	for timeout := 2 * time.Second; timeout < patience; timeout *= 2 {
		runAgent(t, r, Request{Agent: "fence_fake", Action: Off, Target: "n2", Timeout: timeout})
		if _, err := os.Stat(dir + "/pid"); err == nil {
			return
		}
	}
}
