package verbs

import (
	"net/url"

	"github.com/blockhouse-san/blockhouse/api"
)

// These are the paths at which the fake daemon expects requests.
func volumePath(name string) string   { return api.PathVolumes + "/" + url.PathEscape(name) }
func taskPath(id string) string       { return api.PathTasks + "/" + url.PathEscape(id) }
func fsPath(name string) string       { return api.PathManagedFilesystems + "/" + url.PathEscape(name) }
func servicePath(name string) string  { return api.PathServices + "/" + url.PathEscape(name) }
func receiverPath(name string) string { return api.PathReceivers + "/" + url.PathEscape(name) }
func backupsPath(name string) string {
	return api.PathRepositories + "/" + url.PathEscape(name) + "/backups"
}
