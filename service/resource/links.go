package resource

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Anyone who can write to a service's volume can put symbolic links on it. Root must not follow one
// to the node's own files.

// confinement begins a shell script whose first argument lists the mount points of a service, one
// on each line. It removes that argument. Its function inside reports whether a path leads to one
// of the service's filesystems. If the list is empty, a script mounts them, so any filesystem except
// the root counts.
const confinement = `set -eu
mounts=$1
shift
fail() { echo "$1" >&2; exit 1; }
device() (
	at=$(realpath -m -- "$1")
	while [ ! -e "$at" ]; do at=$(dirname "$at"); done
	stat -c %d "$at"
)
inside() (
	[ -n "$mounts" ] || { [ "$(device "$1")" != "$(device /)" ]; exit; }
	real=$(realpath -m -- "$1") IFS='
'
	set -f
	for mount in $mounts; do
		case $real/ in "$(realpath -m -- "$mount")"/*) exit 0 ;; esac
	done
	exit 1
)
`

// refuseLinksScript fails if a link on the service's filesystems leads one of the paths out of them.
const refuseLinksScript = confinement + `for path; do
	at=$path
	while [ -n "$at" ]; do
		if [ -L "$at" ] && inside "${at%/*}/" && ! inside "$path"; then
			fail "$at is a link that leads out of the service's filesystems: replace the link, or use another path"
		fi
		at=${at%/*}
	done
done`

// confined returns the command that runs a script which begins with confinement.
func confined(script string, mounts []string, args ...string) []string {
	return append([]string{"/bin/sh", "-c", script, "sh", strings.Join(mounts, "\n")}, args...)
}

// refuseLinks returns an error if a link on the filesystems in mounts leads a path out of them. It
// ignores relative paths.
func (j job) refuseLinks(ctx context.Context, mounts []string, paths ...string) error {
	var absolute []string
	for _, p := range paths {
		if strings.HasPrefix(p, "/") {
			absolute = append(absolute, p)
		}
	}
	_, err := j.runWith(ctx, plainEnv, "check the service's paths", prepareTime, confined(refuseLinksScript, mounts, absolute...)...)
	return err
}

// leavesService reports whether a resource has a mount point on another filesystem of the service,
// and a link there leads out of the service's filesystems. Such a resource does not start, and
// clearLinked replaces its stop, which would unmount whatever is mounted at the link's target.
func leavesService(s *service.Spec, r placed) bool {
	dir := mountPointOf(r)
	outer := slices.DeleteFunc(mountPoints(s), func(m string) bool { return m == dir || !isUnder(dir, m) })
	var targets []string
	for _, m := range outer {
		targets = append(targets, resolved(m))
	}
	for at := dir; within(at, outer) && at != "/"; at = filepath.Dir(at) {
		if !within(resolved(at), targets) {
			return true
		}
	}
	return false
}

// clearLinked removes the disk of a resource for which leavesService is true, because release 0.3.0
// and earlier may have mounted it. Any other filesystem at the link's target stays.
func (m *Machine) clearLinked(ctx context.Context, r placed, late bool) error {
	if r.onVolume() {
		return detach(ctx, m, r, late)
	}
	on, err := mountsOn(mountPointOf(r))
	if err != nil || len(on) == 0 || r.Device() == "" {
		return err
	}
	own := diskID(ctx, r.Device())
	foreign := func(x mount) bool { return !filepath.IsAbs(x.source) || diskID(ctx, x.source) != own }
	if !slices.ContainsFunc(on, foreign) {
		return fs{}.clear(ctx, m, r, late)
	}
	if slices.ContainsFunc(on, func(x mount) bool { return !foreign(x) }) {
		return fmt.Errorf("%s and another filesystem are both mounted on %s: unmount %[1]s", r.Device(), on[0].dir)
	}
	return nil
}

var errLinkedMountPoint = errors.New("a link leads the mount point out of the service's filesystems: replace the link")
