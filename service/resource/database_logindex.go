package resource

import (
	"context"
	"maps"
	"path/filepath"
	"strings"
)

// The index of a binary log or a relay log has absolute paths if the log is outside the data directory. In a copy of
// the database, they still name the files of the original, which the server would read and purge (SAFETY §8.27).

// relinkIndexes rewrites the index $3.index, and those of its replication channels if $4 is set. $1 is the data
// directory, and $2 is the directory of the logs. An absolute entry that is not on the service's filesystems becomes the
// file of that name in $2. If an old log was not copied, it thereby counts as deleted.
const relinkIndexes = confinement + `cd "$1"
logs=${2%/}
[ ! "$logs" -ef . ] || logs=.
umask 007
relink() {
	grep -qs ^/ "$1" || return 0
	last=$(tail -n 1 "$1") previous= own=
	while IFS= read -r file; do
		case $file in
		/*)
			if [ "${file%/*}" != "$previous" ]; then
				previous=${file%/*} own=
				if [ "$previous/" -ef "$logs" ] || { [ -d "$previous/" ] && inside "$previous/"; }; then own=yes; fi
			fi
			copy=$logs/${file##*/}
			if [ -z "$own" ] || { [ ! -e "$file" ] && [ -e "$copy" ]; }; then
				[ -e "$copy" ] || [ "$file" != "$last" ] ||
					fail "$1 names $file, which is outside the service's filesystems: copy that file into $2"
				file=$copy
			fi ;;
		esac
		printf '%s\n' "$file"
	done <"$1" >"$1.blockhouse-new"
	cmp -s "$1" "$1.blockhouse-new" && rm "$1.blockhouse-new" && return
	sync "$1.blockhouse-new"
	mv "$1.blockhouse-new" "$1"
	sync "${1%/*}/"
}
relink "$3.index" "$2"
[ -z "$4" ] || for index in "$3"-*.index; do relink "$index" "$2"; done`

// relinkLogs makes the indexes of the server's logs name only files of this service. fixes are the corrections of
// the settings s.
func (l *launch) relinkLogs(ctx context.Context, s settings, fixes []correction) error {
	y := layout{launch: l, values: maps.Clone(s.values)}
	for _, c := range fixes {
		if c.warning == "" {
			y.values[c.name] = c.to
		}
	}
	datadir := l.Params["datadir"]
	relink := func(setting, index, channels string) error {
		base := pathsIn(y.values, setting, datadir)[0]
		if index == base+".index" { // The server drops the extension of a log's name.
			index = strings.TrimSuffix(base, filepath.Ext(base))
		}
		_, err := l.run(ctx, "update the index of "+setting, prepareTime, l.asUser(confined(relinkIndexes, l.mounts,
			datadir, filepath.Dir(base), strings.TrimSuffix(index, ".index"), channels)...)...)
		return err
	}
	if l.exists && y.hasBinlog() {
		index, _ := y.binlogIndex()
		if err := relink(binlogSetting, index, ""); err != nil {
			return err
		}
	}
	if !l.exists || y.values[relayLogSetting] == "" {
		return nil
	}
	index := pathsIn(y.values, relayLogSetting, datadir)[0] + ".index"
	if own := y.values["relay-log-index"]; own != "" && own != filepath.Base(index) {
		index = pathsIn(y.values, "relay-log-index", datadir)[0]
	}
	return relink(relayLogSetting, index, "channels")
}
