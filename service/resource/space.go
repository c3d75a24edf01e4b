package resource

import (
	"context"
	"fmt"
	"path/filepath"
	"strconv"
	"time"

	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

// Space describes how full a filesystem of a service is.
type Space struct {
	// Directory is the mount point, or a data directory on a filesystem that a script has mounted.
	Directory string
	// Size and Used are in bytes. Free is the part that users other than root can still fill.
	Size, Used, Free int64
	// Inodes is 0 if the filesystem has no limit on the number of files.
	Inodes, FreeInodes int64
}

const (
	// nearlyFull is the percentage of used space or inodes from which a check warns.
	nearlyFull = 90
	// measureTime limits the measurement of a filesystem.
	measureTime = 20 * time.Second
)

// full reports whether writes to the filesystem fail or are about to.
func (s Space) full() bool {
	return s.Free < min(1<<20, s.Size/100) || s.Inodes > 0 && s.FreeInodes == 0
}

// warning returns the text for status, or "" if the filesystem has enough free space.
func (s Space) warning() string {
	const advice = ": delete files, or grow it with clusteradm volume resize"
	used, inodes := 100*s.Used/max(1, s.Used+s.Free), 100*(s.Inodes-s.FreeInodes)/max(1, s.Inodes)
	switch {
	case s.full():
		return "the filesystem of " + s.Directory + " is full" + advice
	case used >= nearlyFull:
		return fmt.Sprintf("the filesystem of %s is %d%% full, with %d MiB free%s", s.Directory, used, s.Free>>20, advice)
	case inodes >= nearlyFull:
		return fmt.Sprintf("the filesystem of %s has used %d%% of its inodes%s", s.Directory, inodes, advice)
	}
	return ""
}

// measureScript prints the statistics of the filesystem of $1. If $2 is not empty, it first creates
// that reserve with a twentieth of the filesystem, but between 16 and 256 MiB. It waits until three
// times as much is free, so that a reserve which a start has released stays available. A filesystem
// that cannot allocate the space keeps an empty file. With noclobber, the shell follows no link to a
// regular file.
const measureScript = `if [ -n "$2" ] && [ ! -e "$2" ] && [ ! -L "$2" ]; then
	size=$(($(stat -f -c '%S * %b' -- "$1") / 20))
	size=$((size < 16 << 20 ? 16 << 20 : size > 256 << 20 ? 256 << 20 : size))
	if [ $(($(stat -f -c '%S * %a' -- "$1"))) -ge $((3 * size)) ]; then
		(set -C; umask 077; fallocate -l $size /proc/self/fd/3 3>"$2") 2>/dev/null
	fi
fi
stat -f -c '%S %b %f %a %c %d' -- "$1"`

// reservePrefix begins the file name of a reserve.
const reservePrefix = ".blockhouse-reserve-"

// releaseScript deletes each reserve that is larger than the free space next to it, even one that the
// service has left under an earlier name. $1 is the ID of the server's user, and the other arguments
// are the directories of the reserves.
//
// If root has filled an ext4 filesystem, the released blocks only refill root's own share. While the
// server then lacks the 12 MiB for its temporary tablespace, a remount lets it use that share. The
// filesystem behind a bind mount of a directory is not the service's, and keeps its options.
const releaseScript = `uid=$1
shift
available() { echo $(($(stat -f -c '%S * %a' -- "$dir"))); }
for dir; do
	[ -w "$dir" ] || continue
	free=$(available)
	[ "$free" -lt $((256 << 20)) ] || continue
	for file in "$dir"/` + reservePrefix + `*; do
		[ -f "$file" ] && [ ! -L "$file" ] && [ "$free" -lt "$(stat -c %s -- "$file")" ] || continue
		rm -f -- "$file" && sync -f "$dir"
		free=$(available)
	done
	[ "$free" -lt $((12 << 20)) ] || continue
	case $(findmnt -rn -o FSTYPE,FSROOT -M "$dir" | tail -n 1) in
	ext[234]" /") mount --options-source mtab -o "remount,resuid=$uid" "$dir" ;;
	esac
done
true`

// reserveIn returns the file that holds back space for the next start of a service's database. A
// server needs space to start, and without a running server its filesystems are mounted nowhere.
func (j job) reserveIn(dir string) string {
	return filepath.Join(dir, reservePrefix+j.service)
}

// measure returns the space of the filesystem of dir, and reports whether that is known. With
// reserve, it also creates a missing reserve. It uses a process, because the filesystem may hang.
func (j job) measure(ctx context.Context, dir string, reserve bool) (Space, bool) {
	file := ""
	if reserve {
		file = j.reserveIn(dir)
	}
	ctx, cancel := context.WithTimeout(ctx, measureTime)
	defer cancel()
	r, err := j.supervisor.Run(ctx, measureTime, plainEnv, "/bin/sh", "-c", measureScript, "sh", dir, file)
	if err != nil {
		return Space{}, false
	}
	s := Space{Directory: dir}
	var unit, blocks, unused, available int64
	_, err = fmt.Sscan(r.Output, &unit, &blocks, &unused, &available, &s.Inodes, &s.FreeInodes)
	s.Size, s.Used, s.Free = unit*blocks, unit*(blocks-unused), unit*available
	return s, err == nil && blocks > 0
}

// measuredDir returns the directory of the filesystem that a check measures for a resource, or "".
func (j job) measuredDir() string {
	if j.IsDatabase() && len(j.mounts) == 0 {
		return j.Params["datadir"]
	}
	if dir := mountPointOf(j.placed); dir != "" && !readOnly(j.placed) {
		return dir
	}
	return ""
}

// dataDirs returns one directory on each filesystem that a database may write to.
func (j job) dataDirs() []string {
	if len(j.writable) == 0 {
		return []string{j.Params["datadir"]}
	}
	return j.writable
}

// writableMountPoints returns the mount points of a service without those that are read-only, and
// therefore always look full.
func writableMountPoints(s *service.Spec) []string { return mountPointsExcept(s, readOnly) }

// hasFullFilesystem reports whether a filesystem that a database may write to is full.
func (j job) hasFullFilesystem(ctx context.Context) bool {
	for _, dir := range j.dataDirs() {
		if s, known := j.measure(ctx, dir, false); known && s.full() {
			return true
		}
	}
	return false
}

// releaseReserves frees the reserves on those filesystems that are too full for a start.
func (l *launch) releaseReserves(ctx context.Context) error {
	args := []string{"/bin/sh", "-c", releaseScript, "sh", strconv.Itoa(l.uid)}
	_, err := l.run(ctx, "release the reserved space", prepareTime, append(args, l.dataDirs()...)...)
	return err
}
