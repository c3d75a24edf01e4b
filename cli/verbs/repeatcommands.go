package verbs

import (
	"slices"

	"github.com/blockhouse-san/blockhouse/api"
)

// creatingCommands has the commands that create an object.
var creatingCommands = map[string]objectCommand{
	"account bind":          {"the binding of account {0} to {1}", withheld, findBinding},
	"account create":        {"account {0}", refused, listed(api.RouteListAccounts, accountView())},
	"acl add":               {"the ACL entry of target {0}", accepted, findAddedACL},
	"backup create":         {repeat: never},
	"backup repository add": {"repository {0}", refused, listed(api.RouteListRepositories, repositoryView())},
	"backup restore":        {"volume {2}", withheld, findFilledVolume(2)},
	"cluster certificate":   {"the certificate in {1}", withheld, findAdminCertificate},
	"fence device add":      {"fence device {0}", refused, listed(api.RouteListFenceDevices, fenceDeviceView())},
	"fs adopt":              {"filesystem {0}", accepted, findMountedFS},
	"fs create":             {"filesystem {0}", accepted, findMountedFS},
	"fs host add":           {"the mount of filesystem {0} on {1}", accepted, findFSHost(true)},
	"host token create":     {"a token of host {0}", withheld, findHostToken},
	"init":                  {"cluster {0}", withheld, findOwnCluster},
	"isns control add":      {"control node {0}", accepted, findISNSControl},
	"isns domain add":       {"the member of domain {0}", accepted, findISNSMembers(true)},
	"join":                  {"the membership of this node", withheld, findJoinedCluster},
	"lun create":            {"the LUN of volume {0}", accepted, findCreatedLUN},
	"notify add email":      {"receiver {0}", refused, listed(api.RouteListReceivers, receiverView())},
	"notify add webhook":    {"receiver {0}", refused, listed(api.RouteListReceivers, receiverView())},
	"portal add":            {"portal {1} of node {0}", withheld, findPortal},
	"schedule add backup":   {"schedule {0}", accepted, fetched(api.RouteGetSchedule)},
	"schedule add save":     {"schedule {0}", accepted, fetched(api.RouteGetSchedule)},
	"schedule add scrub":    {"schedule {0}", accepted, fetched(api.RouteGetSchedule)},
	"schedule add snapshot": {"schedule {0}", accepted, fetched(api.RouteGetSchedule)},
	"service add":           {"service {0}", refused, findAddedService},
	"service snapshot":      {repeat: never},
	"share create":          {"share {0}", accepted, fetched(api.RouteGetShare)},
	"share group create":    {"share group {0}", refused, listed(api.RouteListShareGroups, shareGroupView())},
	"share user create":     {"share user {0}", refused, listed(api.RouteListShareUsers, shareUserView())},
	"snapshot clone":        {"volume {last}", accepted, findCreatedVolume},
	"snapshot create":       {"snapshot {last}", accepted, findSnapshot},
	"target create":         {"target {0}", accepted, findCreatedTarget},
	"tenant create":         {"tenant {0}", withheld, findTenant},
	"tenant token create":   {"the token in {1}", withheld, findCredentialFile(api.KindTenant)},
	"token create":          {repeat: never},
	"user certificate":      {"the certificate in {1}", withheld, findCredentialFile(api.KindUser)},
	"user create":           {"user {0}", withheld, findUser},
	"volume clone":          {"volume {last}", accepted, findCreatedVolume},
	"volume create":         {"volume {0}", accepted, findCreatedVolume},
	"volume import":         {"volume {0}", withheld, findFilledVolume(0)},
	"volume replica add":    {"the replica of volume {0} on {1}", withheld, findReplica},
	"web name add":          {"host name {0}", accepted, findWebName},
}

// removingCommands has the commands that remove an object. Where possible their request is sent in any
// case, so that no mistake of a lookup leaves an object, such as an access right, in place.
var removingCommands = map[string]objectCommand{
	"account delete":           {"account {0}", refused, listed(api.RouteListAccounts, accountView())},
	"account unbind":           {"the binding of account {0} to {1}", refused, findBinding},
	"acl remove":               {"the ACL entry of target {0}", refused, findRemovedACL},
	"backup remove":            {"backup {1}", refused, findBackup},
	"backup repository remove": {"repository {0}", refused, listed(api.RouteListRepositories, repositoryView())},
	"credential revoke":        {"an unrevoked credential {0}", accepted, findUnrevokedCredential},
	"fence device rm":          {"fence device {0}", refused, listed(api.RouteListFenceDevices, fenceDeviceView())},
	"fs host remove":           {"the mount of filesystem {0} on {1}", accepted, findFSHost(false)},
	"fs remove":                {"filesystem {0}", refused, fetched(api.RouteGetFilesystem)},
	"host remove":              {"host {0}", refused, listed(api.RouteListHosts, hostView())},
	"host token revoke":        {"an unrevoked token of host {0}", accepted, findUnrevokedHostToken},
	"isns control remove":      {"control node {0}", accepted, findISNSControl},
	"isns domain remove":       {"{last} in the discovery domains", accepted, findISNSMembers(false)},
	"isns remove":              {"iSNS client {0}", refused, listed(api.RouteListISNSClients, isnsClientView())},
	"leave":                    {"a membership of this node", withheld, findMembership},
	"lun delete":               {"the LUN {last}", refused, findDeletedLUN},
	"node remove":              {"node {0}", refused, fetched(api.RouteGetNode)},
	"notify remove":            {"receiver {0}", refused, listed(api.RouteListReceivers, receiverView())},
	"portal rm":                {"portal {1} of node {0}", refused, findPortal},
	"schedule remove":          {"schedule {0}", refused, fetched(api.RouteGetSchedule)},
	"service remove":           {"service {0}", refused, fetched(api.RouteGetService)},
	"share group remove":       {"share group {0}", refused, listed(api.RouteListShareGroups, shareGroupView())},
	"share remove":             {"share {0}", refused, fetched(api.RouteGetShare)},
	"share user remove":        {"share user {0}", refused, listed(api.RouteListShareUsers, shareUserView())},
	"snapshot remove":          {"snapshot {last}", refused, findSnapshot},
	"target delete":            {"target {0}", refused, findTarget},
	"tenant remove":            {"tenant {0}", refused, listed(api.RouteListTenants, tenantView())},
	"token revoke":             {"token {0}", refused, findJoinToken},
	"user remove":              {"user {0}", refused, listed(api.RouteListUsers, userView())},
	"volume delete":            {"volume {0}", refused, findDeletedVolume},
	"volume discard":           {"set-aside replica {0}", refused, findLostVolume},
	"volume replica remove":    {"the replica of volume {0} on {1}", refused, findReplica},
	"web name remove":          {"host name {0}", refused, findWebName},
	"web user remove":          {"the login of user {0}", refused, findWebUser},
}

// targetArguments has the index of the argument with which a removal names a target.
var targetArguments = map[string]int{"account unbind": 1, "acl remove": 0, "lun delete": 0, "target delete": 0}

// errStale is the error of a lookup that has only got a node's last known state.
func errStale() error {
	return api.Errorf(api.CodeNoQuorum, "clusteradm status", "there is no quorum, so it is unknown whether the object exists")
}

// search returns the first item in the list of a route that matches, or nil.
func search[T any](q query, route api.Endpoint[api.None, api.List[T]], matches func(T) bool) (*T, error) {
	return searchIn(q, listAll(route), matches)
}

// searchIn is search for a request that has parameters.
func searchIn[T any](q query, request api.Request[api.List[T]], matches func(T) bool) (*T, error) {
	l, err := send(q.ctx, q.app, request)
	if err == nil && l.Stale {
		err = errStale()
	}
	if i := slices.IndexFunc(l.Items, matches); i >= 0 && err == nil {
		return &l.Items[i], nil
	}
	return nil, err
}

// fetch returns the requested object, or nil if the cluster does not have it. A node that does not
// know the route, or that has no quorum, responds with another error.
func fetch[Q, T any](q query, route api.Endpoint[Q, T], request Q) (*T, error) {
	object, err := call(q.ctx, q.app, route, request)
	switch {
	case err == nil:
		return &object, nil
	case api.AsError(err).Code == api.CodeNotFound:
		return nil, nil
	}
	return nil, err
}

// existence returns the result of a lookup that has read an object, or nil.
func existence[T any](object *T, err error) (found, error) { return found{exists: object != nil}, err }

// shown returns the result of a lookup that has read an object, or nil, and prints it with v.
func shown[T any](q query, object *T, v view[T]) found {
	if object == nil {
		return found{}
	}
	return found{exists: true, print: func() error { return printOne(q.app, *object, v) }}
}

// listed returns the lookup of the item in the list of a route that the first argument names.
func listed[T any](route api.Endpoint[api.None, api.List[T]], v view[T]) lookup {
	return func(q query) (found, error) {
		item, err := search(q, route, func(item T) bool { return v.name(item) == q.args[0] })
		return shown(q, item, v), err
	}
}

// fetched returns the lookup of the object that the first argument names.
func fetched[T any](route api.Endpoint[api.ByName, T]) lookup {
	return func(q query) (found, error) {
		return existence(fetch(q, route, api.ByName{Name: q.args[0]}))
	}
}

// text returns the value of a flag, or "" if the command does not have the flag or it was not given.
func (q query) text(flag string) string {
	if f := q.cmd.Flags().Lookup(flag); f != nil && f.Changed {
		return f.Value.String()
	}
	return ""
}

// mismatch returns the error for an object that exists, but differs from the request.
func mismatch(next, format string, v ...any) error {
	return api.Errorf(api.CodeExists, next, format, v...).WithReason(api.ReasonMismatch)
}
