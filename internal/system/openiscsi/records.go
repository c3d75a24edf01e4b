package openiscsi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// RecordLock is the file with which iscsiadm locks its records. The lock is held while a hard link
// to it with the suffix ".write" exists.
const RecordLock = "/run/lock/iscsi/lock"

// Lock acquires open-iscsi's lock. It returns the error of ctx if another process still holds the
// lock when ctx is done.
func Lock(ctx context.Context, lock string) (unlock func(), err error) {
	if err := os.MkdirAll(filepath.Dir(lock), 0o755); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(lock, os.O_RDWR|os.O_CREATE, 0o666)
	if err != nil {
		return nil, err
	}
	if err := f.Close(); err != nil {
		return nil, err
	}
	for {
		err := os.Link(lock, lock+".write")
		if err == nil {
			return func() { _ = os.Remove(lock + ".write") }, nil // a missing link is already unlocked
		}
		if !errors.Is(err, fs.ErrExist) {
			return nil, err
		}
		select {
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// Set returns record with the given settings changed and all others unchanged. An empty value
// removes a setting.
func Set(record []byte, set [][2]string) []byte {
	var out bytes.Buffer
	add := func() {
		for _, l := range set {
			if l[1] != "" {
				fmt.Fprintf(&out, "%s = %s\n", l[0], l[1])
			}
		}
		set = nil
	}
	names := []string{}
	for _, l := range set {
		names = append(names, l[0])
	}
	for l := range strings.Lines(string(record)) {
		k, _, _ := strings.Cut(l, "=")
		if slices.Contains(names, strings.TrimSpace(k)) {
			add()
			continue
		}
		if strings.HasPrefix(l, "# END RECORD") {
			add()
		}
		out.WriteString(l)
	}
	add()
	return out.Bytes()
}

// Value returns the value of a setting in record, or "" if it is not set.
func Value(record []byte, name string) string {
	for l := range strings.Lines(string(record)) {
		if k, v, ok := strings.Cut(l, "="); ok && strings.TrimSpace(k) == name {
			return strings.TrimSpace(v)
		}
	}
	return ""
}

// Unlock removes a stale lock left by a killed process. A lock is stale if it is older than any
// record update takes and no iscsiadm is running.
func Unlock(lock string) error {
	const old = 10 * time.Second
	fi, err := os.Stat(lock + ".write")
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	st, ok := fi.Sys().(*syscall.Stat_t)
	if !ok || time.Since(time.Unix(st.Ctim.Unix())) < old { // creating the link was the inode's last change
		return nil
	}
	names, err := filepath.Glob("/proc/[0-9]*/comm")
	if err != nil {
		return err
	}
	for _, n := range names {
		if b, err := os.ReadFile(n); err == nil && strings.TrimSpace(string(b)) == "iscsiadm" {
			return nil
		}
	}
	return os.Remove(lock + ".write")
}
