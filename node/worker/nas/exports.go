package nas

import (
	"context"
	"errors"
	"maps"
	"os"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// The kernel's caches of mountd's replies. After a flush, each request of a client waits until the
// single mountd has answered again, so the server flushes only what a change has made wrong.
const (
	cacheDir    = "/proc/net/rpc/"
	groupCache  = "auth.unix.gid"
	handleCache = "nfsd.fh"
	exportCache = "nfsd.export"
)

// exportTable is what mountd and the kernel have. After a failed update, it is the zero value.
type exportTable struct {
	shares   string          // the exports without those of previous versions
	versions map[string]bool // the NFS paths of the previous versions
	accounts string          // the users and groups
}

// update exports the shares and the previous versions with the given labels, which are mounted.
func (t *exportTable) update(ctx context.Context, c *nasconf.Catalog, generation string, labels map[string][]string) error {
	users, _ := os.ReadFile("/etc/passwd") // the step that writes these files reports their errors
	groups, _ := os.ReadFile("/etc/group")
	before, now := *t, exportTable{c.Exports(generation, nil), map[string]bool{}, string(users) + string(groups)}
	for share, list := range labels {
		for _, label := range list {
			now.versions[nasconf.VersionPath(share, label)] = true
		}
	}
	*t = exportTable{}
	text := c.Exports(generation, labels) + c.CheckExports(generation)
	err := nashost.Replace("/etc/exports", []byte(text), 0o644)
	switch {
	case err != nil:
	case before.versions == nil || now.shares != before.shares:
		err = runTool(ctx, "exportfs", "-r") // this flushes all caches
	case !maps.Equal(now.versions, before.versions):
		err = exportVersions(ctx, before.versions, now.versions)
	}
	if err == nil && now.accounts != before.accounts {
		err = flush(groupCache)
	}
	if err == nil {
		*t = now
	}
	return err
}

// exportVersions applies a change of /etc/exports that affects only previous versions. The tool that
// applies it always flushes the caches of its network namespace, so it runs in an empty one.
func exportVersions(ctx context.Context, before, now map[string]bool) error {
	if err := runTool(ctx, "unshare", "--net", "exportfs", "-r"); err != nil {
		return err
	}
	cached, err := os.ReadFile(cacheDir + exportCache + "/content")
	if err != nil || !hasChangedVersion(string(cached), before, now) {
		return err
	}
	return flush(handleCache, exportCache)
}

// hasChangedVersion reports whether the export cache has an entry for a version that was added or
// removed. The first is a refusal, from a client that came before the export. The second keeps the
// snapshot in use, and has the path "/" because it is no longer mounted.
func hasChangedVersion(cached string, before, now map[string]bool) bool {
	for line := range strings.Lines(cached) {
		dir, _, _ := strings.Cut(strings.TrimPrefix(line, "# "), "\t") // "# " marks a refusal or an expired entry
		path, mounted := strings.CutPrefix(dir, nasconf.SharesDir)
		if strings.HasPrefix(dir, "/") && (!mounted || before[path] != now[path]) {
			return true
		}
	}
	return false
}

func flush(caches ...string) (err error) {
	for _, cache := range caches {
		err = errors.Join(err, writeKernel(cacheDir+cache+"/flush", time.Now().Unix()))
	}
	return err
}
