package resource

import (
	"context"
	"crypto/rand"
	"os"
	"slices"
	"strings"
)

// InnoDB starts without an error on tablespaces and a redo log from different times, and has then lost
// tables. That happens if only one volume of a database is rolled back or restored. The directories of
// such a database therefore share a random generation, which changes after each start and each stop.

const (
	// generationFile has the generation of a directory. In the data directory, it lists several
	// generations while a change is incomplete.
	generationFile = "blockhouse-generation"
	// innodbDirsFile is the extension of the file next to the socket that lists the innodbDirs of the
	// running server.
	innodbDirsFile = ".dirs"
)

// compareGenerations fails if a directory on the lines of $2 does not match the data directory $1.
const compareGenerations = `set -euf
own=$1/` + generationFile + ` IFS='
'
for dir in $2; do
	other=$dir/` + generationFile + `
	[ -s "$own" ] && [ -s "$other" ] && [ "$(grep -cxFf "$other" "$own")" = 0 ] || continue
	echo "$1 and $dir are from different times, which would corrupt the database:" \
		"roll back or restore all of its volumes; if you know that they match, delete $own" >&2
	exit 1
done
`

// renewGenerations gives the data directory $1 and the directories that the file $2 lists the generation
// $3. The directories still match if the script is interrupted at any point.
const renewGenerations = `set -- "$1" "$(cat "$2")" "$3"
` + compareGenerations + `put() { echo "$2" >"$1.new"; sync "$1.new"; mv "$1.new" "$1"; sync "${1%/*}/"; }
if [ -s "$own" ]; then
	accepted=$(cat "$own")
	put "$own" "$accepted$IFS$3"
fi
for dir in $2; do [ "$dir" -ef "$1" ] || put "$dir/` + generationFile + `" "$3"; done
put "$own" "$3"`

// innodbDirs returns the directories of InnoDB on the service's filesystems, other than the data
// directory, one on each line.
func (l *launch) innodbDirs(s settings) string {
	values := map[string]string{}
	for _, name := range []string{dataHomeSetting, redoSetting, undoSetting} {
		values[name] = s.values[name]
	}
	dirs := slices.DeleteFunc(otherDirs(values, l.Params["datadir"]), func(dir string) bool { return !within(dir, l.mounts) })
	return strings.Join(dirs, "\n")
}

// checkGenerations returns an error if the directories of InnoDB are from different times.
func (l *launch) checkGenerations(ctx context.Context, s settings) error {
	_ = os.Remove(l.kind.runFile(l.job, innodbDirsFile)) // The file is usually missing.
	dirs := l.innodbDirs(s)
	if dirs == "" {
		return nil
	}
	return l.runAsUser(ctx, "compare the directories", compareGenerations, l.Params["datadir"], dirs)
}

// beginGeneration records the directories of a server that has started, and renews their generation. A
// failed start must not do that, because its edit may be undone.
func (l *launch) beginGeneration(ctx context.Context, m *Machine, s settings) {
	if dirs := l.innodbDirs(s); dirs != "" && createPrivate(l.kind.runFile(l.job, innodbDirsFile), dirs, l.uid) == nil {
		l.kind.renewGeneration(ctx, m, l.job)
	}
}

// renewGeneration changes the generation of the directories that beginGeneration has recorded. It only
// logs a failure, because a full filesystem must not stop the service.
func (x database) renewGeneration(ctx context.Context, m *Machine, j job) {
	list := x.runFile(j, innodbDirsFile)
	if sizeOf(list) == 0 {
		return
	}
	l, err := x.newLaunch(m, j, nil)
	if err == nil {
		_, err = l.run(ctx, "renew "+generationFile, hungQuitTime,
			l.asUser("/bin/sh", "-c", renewGenerations, "sh", j.Params["datadir"], list, rand.Text())...)
	}
	if err != nil {
		_ = x.note(j, err.Error()) // There is no other place for the warning.
	}
}
