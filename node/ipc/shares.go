package ipc

import "github.com/blockhouse-san/blockhouse/internal/nas/nashost"

// ShareLastServer is the request with which the services worker records the generation and the last SMB
// clients of a file server. The body is a LastServerBody.
const ShareLastServer = "share.last-server"

// LastServerBody is the body of ShareLastServer.
type LastServerBody struct {
	// Address is the IP address of the server.
	Address string             `json:"address"`
	Server  nashost.LastServer `json:"server"`
}
