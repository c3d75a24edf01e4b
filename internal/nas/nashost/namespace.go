package nashost

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"

	"github.com/moby/sys/mountinfo"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/mount/mounttable"
)

// Create creates the directory and the network namespace. After an error, the caller must call
// Remove.
func (in Instance) Create() error {
	err := errors.Join(os.MkdirAll(in.Path(NfsdDir), 0o755), os.MkdirAll(in.Path(SnapshotsDir), 0o700),
		os.WriteFile(in.Path(NetnsFile), nil, 0o600))
	if err != nil {
		return err
	}
	return onThread(func() error { return unix.Unshare(unix.CLONE_NEWNET) }, func() error {
		if err := unix.Mount("/proc/thread-self/ns/net", in.Path(NetnsFile), "", unix.MS_BIND, ""); err != nil {
			return fmt.Errorf("mount the network namespace: %w", err)
		}
		// The last unmount of this filesystem waits for nfsd, which may wait for a disk. It is mounted
		// on the node, so that the file server's processes can always exit. A kernel without nfsd can
		// still serve SMB.
		if err := unix.Mount("nfsd", in.Path(NfsdDir), "nfsd", 0, ""); err != nil && !errors.Is(err, unix.ENODEV) {
			return fmt.Errorf("mount the control filesystem of nfsd: %w", err)
		}
		return nil
	})
}

// onThread calls f on a thread that enter has moved to another network namespace.
func onThread(enter, f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // a thread that cannot return to its namespace exits with the goroutine
		home, err := netns.Get()
		if err == nil {
			defer home.Close()
			err = enter()
		}
		if err != nil {
			done <- fmt.Errorf("enter a network namespace: %w", err)
			return
		}
		err = f()
		if netns.Set(home) == nil {
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	return <-done
}

// within calls f in the network namespace. Sockets that f opens stay in the namespace.
func (in Instance) within(f func() error) error {
	ns, err := netns.GetFromPath(in.Path(NetnsFile))
	if err != nil {
		return fmt.Errorf("open the network namespace in %s: %w", in, err)
	}
	defer ns.Close()
	return onThread(func() error { return netns.Set(ns) }, f)
}

// Exists reports whether the instance has a network namespace.
func (in Instance) Exists() bool {
	var st unix.Statfs_t
	return unix.Statfs(in.Path(NetnsFile), &st) == nil && st.Type == unix.NSFS_MAGIC
}

// StopNFS stops the threads of nfsd, which closes the files of its clients but keeps their recovery
// records. If the threads wait for a disk, StopNFS returns when ctx is done, and they stop later.
func (in Instance) StopNFS(ctx context.Context) error {
	f, err := os.OpenFile(in.Path(NfsdDir, "threads"), os.O_WRONLY, 0)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() { // the write cannot be interrupted
		_, err := f.WriteString("0\n")
		done <- errors.Join(err, f.Close())
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return fmt.Errorf("nfsd has not stopped: %w", ctx.Err())
	}
}

// Remove removes the namespace and the directory. The caller has called Disconnect and StopNFS, and
// has unmounted the snapshots.
func (in Instance) Remove() error {
	if _, err := os.Stat(string(in)); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	for _, name := range []string{NfsdDir, NetnsFile} {
		err := unix.Unmount(in.Path(name), unix.MNT_DETACH)
		if err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("unmount %s: %w", in.Path(name), err)
		}
	}
	// The file server mounts the volume below this directory, but only in its own namespace. If any
	// mount were visible here, RemoveAll would delete the files in it.
	left, err := mountsBelow(string(in))
	if err != nil {
		return err
	}
	if len(left) > 0 {
		return fmt.Errorf("%s is still mounted", left[0].Mountpoint)
	}
	return os.RemoveAll(string(in))
}

func mountsBelow(dir string) ([]*mountinfo.Info, error) {
	table, err := os.ReadFile("/proc/self/mountinfo")
	return mounttable.Parse(string(table), mountinfo.PrefixFilter(dir)), err
}
