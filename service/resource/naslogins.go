package resource

import (
	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
)

// maxLoggedLogins limits the messages of one call of logFailedLogins, so that a client cannot flood
// the node's log.
const maxLoggedLogins = 20

// logFailedLogins copies the new failed SMB logins into the node's log, which outlives the service.
func (m *Machine) logFailedLogins(j job, in nashost.Instance) {
	service := zap.String("service", j.service)
	logins, err := in.NewFailedLogins()
	if err != nil {
		m.log("cannot read the failed SMB logins", service, zap.Error(err))
	}
	for _, l := range logins[:min(len(logins), maxLoggedLogins)] {
		m.log("SMB login failed", service, zap.String("user", l.User), zap.String("client", l.Client), zap.String("reason", l.Reason))
	}
	if len(logins) > maxLoggedLogins {
		m.log("SMB login failed too often to log each attempt", service, zap.Int("omitted", len(logins)-maxLoggedLogins))
	}
}
