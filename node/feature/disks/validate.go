package disks

import (
	"cmp"
	"regexp"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
)

var (
	objectName  = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,126}$`)
	processName = regexp.MustCompile(`^[0-9a-z]{0,64}$`)
)

// validate checks everything about a request that does not depend on the cluster state.
func (q *request) validate(p api.Principal) error {
	if q.Detach == "" {
		return cmp.Or(mayActFor(p, q.Attach.Host), mayRequest(p, &q.Attach), validateAttach(&q.Attach))
	}
	host := q.Host
	if host == "-" || p.Kind == api.KindHost && host == p.Name {
		host = ""
	}
	return cmp.Or(refuseManaged(p), mayActFor(p, host), checkName("volume", q.Detach), checkHost("host", host),
		checkProcess("process", q.Process))
}

// mayActFor checks whether the principal may act for the named host, or for itself if host is
// empty.
func mayActFor(p api.Principal, host string) error {
	switch {
	case p.Kind == api.KindHost && host != "":
		return api.Errorf(api.CodeDenied, "run the same command on a cluster node",
			"host %s may attach and detach only its own disks", p.Name).WithReason(api.ReasonRole)
	case p.Kind == api.KindTenant && host == "":
		return api.Errorf(api.CodeUsage, "clusteradm host list", "a tenant must name one of its hosts")
	case p.Kind != api.KindHost && p.Kind != api.KindRoot && host == "":
		return api.Errorf(api.CodeUsage, "run the same command as root on the host that uses the disk",
			"%v is not a host, so the request must specify a host", p)
	}
	return nil
}

// refuseManaged returns an error if the principal is a managed host.
func refuseManaged(p api.Principal) error {
	if p.Kind != api.KindHost || p.Tenant == "" {
		return nil
	}
	return api.Errorf(api.CodeDenied, "", "only tenant %s may attach and detach the disks of host %s",
		p.Tenant, p.Name).WithReason(api.ReasonRole)
}

// mayRequest checks whether the principal may use the options of a request.
func mayRequest(p api.Principal, q *api.DiskAttach) error {
	switch {
	case p.Kind == api.KindHost && q.Join != "":
		return api.Errorf(api.CodeDenied, "", "host %s may not join another host's disk; only an operator or "+
			"a tenant may request that", p.Name).WithReason(api.ReasonRole)
	case p.Kind == api.KindTenant && (q.Process != "" || q.GFS2):
		return api.Errorf(api.CodeUsage, "", "the fields process and gfs2 may be set only by a host, not by a tenant")
	case !q.Held:
		return refuseManaged(p)
	}
	return nil
}

func validateAttach(q *api.DiskAttach) error {
	invalid := func(format string, a ...any) error {
		return api.Errorf(api.CodeUsage, "", "attach disk: "+format, a...)
	}
	switch {
	case q.MaxHosts < 0 || q.MaxHosts > storage.MaxDiskHosts:
		return invalid("invalid max_hosts %d: must be 0 to %d", q.MaxHosts, storage.MaxDiskHosts)
	case q.MaxHosts != 0 && !q.Shared:
		return invalid("max_hosts applies only to a shared disk")
	case q.Join != "" && (q.Shared || q.GFS2):
		return invalid("join applies only to an exclusive disk")
	case q.Held && (q.Join != "" || q.MaxHosts != 0):
		return invalid("the field held only queries an existing attachment, so it cannot be combined with join or max_hosts")
	}
	return cmp.Or(checkName("volume", q.Volume), checkHost("host", q.Host), checkHost("join", q.Join),
		checkProcess("process", q.Process), checkProcess("after", q.After))
}

func checkName(field, name string) error {
	if objectName.MatchString(name) {
		return nil
	}
	return api.Errorf(api.CodeUsage, "", "invalid %s %.130q: must be 1 to 127 letters, digits and, after the "+
		"first character, '-', '_' or '.'", field, name)
}

// checkHost checks a host name, which may be empty.
func checkHost(field, name string) error {
	if name == "" {
		return nil
	}
	return checkName(field, name)
}

func checkProcess(field, name string) error {
	if processName.MatchString(name) {
		return nil
	}
	return api.Errorf(api.CodeUsage, "", "invalid %s %.70q: must be at most 64 digits and lowercase letters", field, name)
}
