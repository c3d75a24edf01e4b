package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/bench/load"
)

// cluster is a cluster of real clusterd processes.
type cluster struct {
	bin, dir, net string
	profile       string // of the nodes' timeouts
	config        string // further sections of the nodes' configuration files
	cmds          []*exec.Cmd
}

// startCluster creates a cluster of n nodes on dedicated loopback addresses.
func startCluster(dir, bin, profile, config string, k, n int) (_ *cluster, err error) {
	c := &cluster{bin: bin, dir: dir, profile: profile, config: config, net: fmt.Sprintf("127.%d.%d", 100+k, 1+os.Getpid()%250)}
	defer func() {
		if err != nil {
			c.stop()
		}
	}()
	for i := 1; i <= n; i++ {
		if err := c.start(i); err != nil {
			return nil, err
		}
	}
	if _, err := c.adm(1, "init", "bench"); err != nil {
		return nil, err
	}
	for i := 2; i <= n; i++ {
		t, err := c.adm(1, "token", "create", "-q")
		if err != nil {
			return nil, err
		}
		if _, err := c.adm(i, "join", strings.TrimSpace(t)+"@"+c.net+".1:7420"); err != nil {
			return nil, err
		}
	}
	if _, err := c.adm(1, "target", "create", c.iqn()); err != nil {
		return nil, err
	}
	_, err = c.adm(1, "acl", "open", c.iqn())
	return c, err
}

func (c *cluster) iqn() string { return "iqn.2026-01.org.blockhouse:volumes" }

func (c *cluster) node(i int) string { return filepath.Join(c.dir, fmt.Sprint("n", i)) }

func (c *cluster) start(i int) error {
	d := c.node(i)
	if err := errors.Join(os.MkdirAll(d+"/data", 0o700), os.MkdirAll(d+"/run", 0o700)); err != nil {
		return err
	}
	conf := fmt.Sprintf("name = \"n%d\"\ndata_dir = %q\nrun_dir = %q\nprofile = %q\n[listen]\n", i, d+"/data", d+"/run",
		c.profile)
	for j, l := range []string{"api", "raft", "gossip"} {
		conf += fmt.Sprintf("%s = \"%s.%d:%d\"\n", l, c.net, i, 7420+j)
	}
	conf += fmt.Sprintf("iscsi = [\"%s.%d:3260\"]\n%s", c.net, i, c.config)
	if err := os.WriteFile(d+"/clusterd.toml", []byte(conf), 0o600); err != nil {
		return err
	}
	log, err := os.Create(d + "/log")
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command(filepath.Join(c.bin, "clusterd"), "--config", d+"/clusterd.toml")
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	if err := cmd.Start(); err != nil {
		return err
	}
	c.cmds = append(c.cmds, cmd)
	for end := time.Now().Add(time.Minute); ; time.Sleep(50 * time.Millisecond) {
		_, err := c.adm(i, "status")
		var x *exec.ExitError
		if err == nil || errors.As(err, &x) && x.ExitCode() != 8 { // 8 means unreachable
			return nil
		}
		if exited(cmd.Process.Pid) || time.Now().After(end) {
			text, _ := os.ReadFile(log.Name())
			return fmt.Errorf("clusterd did not start: %s", text)
		}
	}
}

// exited reports whether a child process has exited. The child must still be waited for.
func exited(pid int) bool {
	var info unix.Siginfo
	return unix.Waitid(unix.P_PID, pid, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) == nil && info.Signo != 0
}

func (c *cluster) adm(i int, args ...string) (string, error) {
	cmd := exec.Command(filepath.Join(c.bin, "clusteradm"), args...)
	cmd.Env = append(os.Environ(), "BLOCKHOUSE_SOCKET="+c.node(i)+"/run/clusterd.sock")
	var errs strings.Builder
	cmd.Stderr = &errs
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("clusteradm %s: %w: %s", strings.Join(args, " "), err, errs.String())
	}
	return string(out), nil
}

// volume creates a volume with the command that users run. The first node serves it.
func (c *cluster) volume(lun int, v volumeKind, size int64) (load.Target, error) {
	args := []string{"lun", "create", fmt.Sprint("v", lun), "--target", c.iqn(), "--size", strconv.FormatInt(size, 10),
		"--replicas", strconv.Itoa(v.replicas), "--node", []string{"n1", "n1,n2", "n1,n2,n3"}[v.replicas-1],
		"--lun", strconv.Itoa(lun)}
	if v.encrypted {
		args = append(args, "--encrypt")
	}
	if v.checksums {
		args = append(args, "--integrity")
	}
	_, err := c.adm(1, args...)
	if err == nil && v.replicas > 1 { // otherwise the cluster spreads the primaries during a run
		_, err = c.adm(1, "volume", "handover", fmt.Sprint("v", lun), "--to", "n1", "--stay")
	}
	t := load.Target{Portal: c.net + ".1:3260", IQN: c.iqn(), LUN: scsi.LUN(lun), Size: size, Path: uint16(lun * 100)}
	for end := time.Now().Add(time.Minute); err == nil; time.Sleep(100 * time.Millisecond) {
		var x *load.Client
		t.Sessions = 1
		if x, err = load.Open(context.Background(), t); err == nil {
			return t, x.Close()
		}
		if time.Now().Before(end) {
			err = nil
		}
	}
	return t, err
}

// smallVolumes creates n volumes with three replicas and without LUNs.
func (c *cluster) smallVolumes(n int) error {
	const commands = 8
	return concurrently(commands, func(first int) (err error) {
		for i := first; i < n && err == nil; i += commands {
			_, err = c.adm(1, "volume", "create", fmt.Sprint("v", i), "--size", "16M", "--replicas", "3")
		}
		return err
	})
}

// volumes returns the current state of all volumes.
func (c *cluster) volumes() ([]api.Volume, error) {
	out, err := c.adm(1, "volume", "list", "-o", "json")
	if err != nil {
		return nil, err
	}
	var list api.List[api.Volume]
	if err := json.Unmarshal([]byte(out), &list); err != nil {
		return nil, fmt.Errorf("decode the list of volumes: %w", err)
	}
	if list.Stale {
		return nil, errors.New("the list of volumes is stale")
	}
	return list.Items, nil
}

// eachImage calls f concurrently with the path of each replica's backing store.
func (c *cluster) eachImage(f func(path string) error) error {
	paths, _ := filepath.Glob(filepath.Join(c.dir, "n*/data/volumes/*.img"))
	if len(paths) == 0 {
		return fmt.Errorf("no backing store found below %s", c.dir)
	}
	return concurrently(len(paths), func(i int) error { return f(paths[i]) })
}

// concurrently calls f with the numbers below n, each in its own goroutine, and joins the errors.
func concurrently(n int, f func(int) error) error {
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { errs[i] = f(i) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// workers returns the PIDs of the storage workers, in the order of their nodes.
func (c *cluster) workers() (pids []int) {
	all, _ := filepath.Glob("/proc/[0-9]*/stat")
	byParent := map[string]int{}
	for _, p := range all {
		line, _ := os.ReadFile(filepath.Join(filepath.Dir(p), "cmdline"))
		if !bytes.Contains(line, []byte("worker\x00storage")) {
			continue
		}
		b, _ := os.ReadFile(p)
		if f := strings.Fields(string(b[bytes.LastIndexByte(b, ')')+1:])); len(f) > 1 {
			byParent[f[1]], _ = strconv.Atoi(filepath.Base(filepath.Dir(p)))
		}
	}
	for _, cmd := range c.cmds {
		if pid, ok := byParent[strconv.Itoa(cmd.Process.Pid)]; ok {
			pids = append(pids, pid)
		}
	}
	return pids
}

// stop stops the nodes and their workers. It addresses each node by PID.
func (c *cluster) stop() {
	for _, cmd := range c.cmds {
		_ = cmd.Process.Signal(syscall.SIGTERM)
	}
	for _, cmd := range c.cmds {
		t := time.AfterFunc(20*time.Second, func() { _ = cmd.Process.Kill() })
		_ = cmd.Wait()
		t.Stop()
	}
}
