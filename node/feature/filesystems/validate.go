package filesystems

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

const (
	// maxFilesystems limits the size of the setting and of the reports in lease renewals.
	maxFilesystems = 64
	// maxUnitName is the longest name of a systemd unit, in bytes.
	maxUnitName = 255
)

var (
	// validName matches the names that are valid both for a volume and in a lock table.
	validName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_-]{0,29}$`)
	// safeOption matches the mount options that affect neither locking nor error handling.
	safeOption = regexp.MustCompile(`^(noatime|relatime|nodiratime|nosuid|nodev|noexec|(no)?(acl|discard|suiddir)|` +
		`quota=(on|off|account)|data=(ordered|writeback)|(fs|def|root)?context=([\w:.-]+|"[\w:.,-]+"))$`)
	// plainInUnit matches the characters of a path that systemd does not escape in a unit name.
	plainInUnit = regexp.MustCompile(`[A-Za-z0-9/_.:]`)
)

// validateCreate checks the parts of a request that do not depend on the cluster state.
func validateCreate(q *api.FilesystemCreate) error {
	invalid := func(format string, a ...any) error {
		return api.Errorf(api.CodeUsage, "clusteradm fs create --help", format, a...)
	}
	if err := validateName(q.Name, "create"); err != nil {
		return err
	}
	switch {
	case q.Size <= 0:
		return invalid("invalid size %d: must be greater than 0", q.Size)
	case q.Replicas < 0:
		return invalid("invalid number of replicas %d: must be 1 to 3", q.Replicas)
	}
	return validateMount(q, "create")
}

// validateName checks the name of a new filesystem for the given verb of "clusteradm fs".
func validateName(name, verb string) error {
	if validName.MatchString(name) {
		return nil
	}
	shown := fmt.Sprintf("%.40q", name)
	if utf8.RuneCountInString(name) > 40 {
		shown += "..."
	}
	return api.Errorf(api.CodeUsage, advice.Run("fs %s --help", verb), "invalid filesystem name %s: must be 1 to 30 letters, "+
		"digits and, after the first character, '-' or '_'", shown)
}

// validateMount checks the mount point and the options for the given verb of "clusteradm fs". It also
// normalizes the mount point and the list of hosts.
func validateMount(q *api.FilesystemCreate, verb string) error {
	invalid := func(format string, a ...any) error {
		return api.Errorf(api.CodeUsage, advice.Run("fs %s --help", verb), format, a...)
	}
	typed := q.Mount
	q.Mount, q.Hosts = path.Clean(typed), slices.Compact(slices.Sorted(slices.Values(q.Hosts)))
	unitName := len(q.Mount) + 3*len(plainInUnit.ReplaceAllString(q.Mount, "")) + len(".mount")
	switch {
	case !path.IsAbs(q.Mount) || q.Mount == "/":
		return invalid("invalid mount point %.100q: must be an absolute path other than /", typed)
	case !utf8.ValidString(q.Mount) || strings.ContainsFunc(q.Mount, unicode.IsControl) ||
		strings.HasSuffix(q.Mount, " ") || strings.HasSuffix(q.Mount, `\`):
		return invalid("invalid mount point %.100q: must be UTF-8 without control characters, and must not end with "+
			"a space or a backslash", typed)
	case unitName > maxUnitName:
		return invalid("invalid mount point %.100q: too long for the name of a systemd mount unit", typed)
	}
	if err := mountopt.CheckContexts(q.Options); err != nil {
		return invalid("%v", err)
	}
	for _, option := range mountopt.Split(q.Options) {
		if q.Options != "" && !safeOption.MatchString(option) {
			return invalid("unsupported mount option %.40q: must be noatime, relatime, nodiratime, nosuid, nodev, noexec, "+
				"[no]acl, [no]discard, [no]suiddir, quota=on|off|account, data=ordered|writeback or an SELinux context=", option)
		}
	}
	return nil
}

// checkHosts returns an error unless each node exists, has the host role, and has no other
// filesystem at, above or below the mount point.
func checkHosts(all records, c *cluster, name, mount string, nodes []string) error {
	for _, node := range nodes {
		switch m := c.members.Members[node]; {
		case m == nil:
			return api.Errorf(api.CodeNotFound, "clusteradm node list", "node %.130q not found", node)
		case !m.Roles.Host:
			return api.Errorf(api.CodeRefused, "set host = true under [roles] in the clusterd.toml of "+node,
				"node %s does not have the host role, so it cannot mount filesystems", node)
		}
		for _, other := range slices.Sorted(maps.Keys(all)) {
			r := all[other]
			_, isHost := r.Hosts[node]
			if other != name && overlap(mount, r.Mount) && (isHost || r.isLeaving(node)) {
				return api.Errorf(api.CodeConflict, "clusteradm fs list",
					"mount point %s overlaps with %s, where %s mounts filesystem %s", mount, r.Mount, node, other)
			}
		}
	}
	return nil
}

// checkRequest is the body of pathCheck.
type checkRequest struct {
	WWID  string `json:"wwid,omitempty"`
	Mount string `json:"mount"`
	// Logical is set instead of WWID for a filesystem on a logical volume.
	Logical logicalCheck `json:"logical,omitzero"`
	// Unmount is the name of a volume. If it is set, the node checks only that it can unmount that volume.
	Unmount string `json:"unmount,omitempty"`
}

// checkResult is the response of pathCheck.
type checkResult struct {
	Faults []hostdisk.Fault `json:"faults,omitempty"`
}

// routeCheck lists what keeps the node from mounting a filesystem.
var routeCheck = httpapi.NodeRoute[checkRequest, checkResult]("POST", pathCheck, api.ForMembers)

func (f *filesystems) checkHandler(ctx context.Context, _ api.Principal, q checkRequest) (checkResult, error) {
	return f.checkHere(ctx, q)
}

func (f *filesystems) checkHere(ctx context.Context, q checkRequest) (checkResult, error) {
	if q.Unmount != "" {
		res, err := f.agent.execute(ctx, step{Kind: stepIdle, Volume: q.Unmount, WWID: q.WWID})
		if res.Error != nil {
			return checkResult{[]hostdisk.Fault{{What: res.Error.Message, Next: cmp.Or(res.Error.Next, "journalctl -u clusterd")}}}, nil
		}
		return checkResult{}, err
	}
	res, err := f.agent.execute(ctx, step{Kind: stepCheck, WWID: q.WWID, Mount: q.Mount, Logical: q.Logical.Name != "", Check: q.Logical})
	return checkResult{res.Faults}, err
}

func (f *filesystems) checkOn(ctx context.Context, node string, q checkRequest) (checkResult, error) {
	if node == f.Self().Node {
		return f.checkHere(ctx, q)
	}
	peer, err := f.Peer(node)
	if err != nil {
		return checkResult{}, err
	}
	return api.Call(ctx, f.Client(peer), routeCheck, q)
}

// checkPrerequisites returns one error that names everything that is missing on each of the nodes.
// A node that is down cannot be checked, and is named in the warning instead.
func (f *filesystems) checkPrerequisites(ctx context.Context, c *cluster, nodes []string,
	q checkRequest) (warning string, err error) {
	what, next, down := f.findFaults(ctx, c, nodes, q)
	if len(what) > 0 {
		return "", api.Errorf(api.CodeRefused, strings.Join(next, "; "),
			"prerequisites are missing, so nothing was changed: %s", strings.Join(what, "; "))
	}
	if len(down) > 0 {
		warning = fmt.Sprintf("hosts that are down were not checked, and mount the filesystem when they return: %s",
			strings.Join(down, ", "))
	}
	return warning, nil
}

// findFaults runs a check on the nodes. It returns the faults, their remedies, and the nodes that are down.
func (f *filesystems) findFaults(ctx context.Context, c *cluster, nodes []string, q checkRequest) (what, next, down []string) {
	faults := make([][]hostdisk.Fault, len(nodes))
	var wg sync.WaitGroup
	for i, node := range nodes {
		if !c.active(node) {
			down = append(down, node)
			continue
		}
		wg.Go(func() {
			res, err := f.checkOn(ctx, node, q)
			faults[i] = res.Faults
			if err != nil {
				faults[i] = []hostdisk.Fault{{What: "the node cannot be checked: " + err.Error(), Next: "clusteradm status"}}
			}
		})
	}
	wg.Wait()
	what, next = describeFaults(nodes, faults)
	for _, m := range c.members.List() { // target-level fencing needs no setup, but an open fence blocks every mount
		if m.Status == members.Evicted {
			what, next = append(what, m.Name+": the node is lost and not fenced yet"), append(next, "clusteradm fence list")
		}
	}
	return what, next, down
}

// describeFaults returns the description and the remedy of each distinct fault, with the nodes that
// have it. faults[i] belongs to nodes[i].
func describeFaults(nodes []string, faults [][]hostdisk.Fault) (what, next []string) {
	var order []hostdisk.Fault
	affected := map[hostdisk.Fault][]string{}
	for i, node := range nodes {
		for _, x := range faults[i] {
			if affected[x] == nil {
				order = append(order, x)
			}
			affected[x] = append(affected[x], node)
		}
	}
	for _, x := range order {
		names := strings.Join(slices.Sorted(slices.Values(affected[x])), ", ")
		what, next = append(what, names+": "+x.What), append(next, "on "+names+": "+x.Next)
	}
	return what, next
}

// checkRepeated returns an error unless a request describes the existing filesystem.
func (r *record) checkRepeated(q *api.FilesystemCreate) error {
	switch {
	case r.Removing:
		return errRemoving(q.Name)
	case len(r.differences(q)) > 0:
		return api.Errorf(api.CodeExists, advice.Run("fs show %s", q.Name), "filesystem %s already exists with different "+
			"parameters: %s", q.Name, strings.Join(r.differences(q), "; ")).WithReason(api.ReasonMismatch)
	}
	return nil
}

// differences describes how a repeated request differs from the filesystem.
func (r *record) differences(q *api.FilesystemCreate) (out []string) {
	compare := func(what string, has, wanted any) {
		if has != wanted {
			out = append(out, fmt.Sprintf("%s is %#v, not %#v", what, has, wanted))
		}
	}
	if q.Size != r.Size {
		compare("the initial size in bytes", r.Format.Size, q.Size)
	}
	compare("the logical volume", r.logicalName(), q.LogicalVolume)
	compare("the mount point", r.Mount, q.Mount)
	compare("the list of mount options", r.Options, q.Options)
	compare("the initial number of replicas", r.Replicas, cmp.Or(q.Replicas, r.Replicas))
	if len(q.Hosts) > 0 {
		compare("the list of hosts", strings.Join(r.hostNames(), ","), strings.Join(q.Hosts, ","))
	}
	return out
}
