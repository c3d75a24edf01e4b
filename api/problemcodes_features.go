package api

// These codes identify problems with portals.
const (
	// ProblemPortalListenFailed means that a node cannot listen on a portal, or does not have its address.
	ProblemPortalListenFailed ProblemCode = "portal.listen-failed"
	// ProblemPortalTakeoverFailed means that a floating address is not active on any node, because
	// the responsible node cannot take it over.
	ProblemPortalTakeoverFailed ProblemCode = "portal.takeover-failed"
)

// These codes identify problems with credentials.
const (
	// ProblemCredentialExpiring means that a certificate or token expires soon and should be
	// renewed or revoked.
	ProblemCredentialExpiring ProblemCode = "credential.expiring"
	// ProblemCredentialExpired means that a certificate or token has expired, and its holder has
	// no other valid credential.
	ProblemCredentialExpired ProblemCode = "credential.expired"
	// ProblemHostTokenRotated means that a key rotation has invalidated the token of a host, which
	// needs a new token.
	ProblemHostTokenRotated ProblemCode = "host.token-rotated"
	// ProblemHostUnrestricted means that the token of a host may attach any free volume and should
	// be restricted to the host's volumes.
	ProblemHostUnrestricted ProblemCode = "host.unrestricted"
	// ProblemUserCertificateRotated means that a key rotation has invalidated all certificates of
	// a user, who needs a new certificate.
	ProblemUserCertificateRotated ProblemCode = "user.certificate-rotated"
)

// These codes identify problems with disks.
const (
	// ProblemDiskBlocksReplacement means that a replica cannot be replaced until a host that has
	// attached the volume logs in to the new node.
	ProblemDiskBlocksReplacement ProblemCode = "disk.blocks-replacement"
	// ProblemDiskSecretOutdated means that the CHAP secret of a disk is older than its host's
	// token, so the host must attach the disk again.
	ProblemDiskSecretOutdated ProblemCode = "disk.secret-outdated"
	// ProblemDiskSecretNeedsUpgrade means that the CHAP secret of a disk is older than its host's
	// token, and cannot be replaced until the cluster upgrade is finished. Only release 0.4.0 and
	// older report it.
	ProblemDiskSecretNeedsUpgrade ProblemCode = "disk.secret-needs-upgrade"
	// ProblemDiskTenantSecretOutdated means that the CHAP secret of a disk is older than the key
	// of a tenant's host, so the tenant must stage or unpublish the volume.
	ProblemDiskTenantSecretOutdated ProblemCode = "disk.tenant-secret-outdated"
	// ProblemDiskServedSecretOutdated means that the CHAP secret of a disk is older than its
	// host's token, so `clusteradm disk serve` must be restarted with the new token.
	ProblemDiskServedSecretOutdated ProblemCode = "disk.served-secret-outdated"
	// ProblemDiskUnapproved means that a host has attached a volume that a service or another
	// target also uses, without the approval of an operator.
	ProblemDiskUnapproved ProblemCode = "disk.unapproved"
)

// These codes identify problems with services.
const (
	// ProblemServiceFailed means that a health check of a service has failed, and the cluster is
	// recovering the service.
	ProblemServiceFailed ProblemCode = "service.failed"
	// ProblemServiceStarting means that a service is not available yet, because it is starting
	// after a failure, or because its start or move is taking long.
	ProblemServiceStarting ProblemCode = "service.starting"
	// ProblemServiceAwaitingFence means that a service cannot start elsewhere until its last node
	// is fenced.
	ProblemServiceAwaitingFence ProblemCode = "service.awaiting-fence"
	// ProblemServiceAwaitingOperator means that a service cannot start elsewhere until an operator
	// makes sure that it no longer runs on its last node.
	ProblemServiceAwaitingOperator ProblemCode = "service.awaiting-operator"
	// ProblemServiceAwaitingDependency means that a service cannot run until a service on which it
	// depends is running.
	ProblemServiceAwaitingDependency ProblemCode = "service.awaiting-dependency"
	// ProblemServiceAwaitingVolume means that a volume that a service needs has too few in-sync
	// replicas on running nodes, or that its disk hangs.
	ProblemServiceAwaitingVolume ProblemCode = "service.awaiting-volume"
	// ProblemServiceBlocked means that a service cannot start or move, because no suitable node
	// can run it.
	ProblemServiceBlocked ProblemCode = "service.blocked"
	// ProblemServiceDisabledByPolicy means that a service has failed and its recovery policy has
	// disabled it.
	ProblemServiceDisabledByPolicy ProblemCode = "service.disabled-by-policy"
	// ProblemServiceFrozen means that a service is not running and will not start until it is
	// unfrozen.
	ProblemServiceFrozen ProblemCode = "service.frozen"
	// ProblemServiceLocked means that a service cannot start or recover until services are
	// unlocked.
	ProblemServiceLocked ProblemCode = "service.locked"
	// ProblemServiceFlapping means that a service has failed several times recently.
	ProblemServiceFlapping ProblemCode = "service.flapping"
	// ProblemNodeNoPowerFence means that a node that may be a virtual machine runs a service and has
	// no power fence, so the service can run twice if the node is paused. It is advice.
	ProblemNodeNoPowerFence ProblemCode = "node.no-power-fence"
	// ProblemServiceNoFailover means that a service is running, but cannot fail over because the
	// other nodes are not ready for it, or have recently failed to start it.
	ProblemServiceNoFailover ProblemCode = "service.no-failover"
	// ProblemServiceStandbyNotReady means that a node that is allowed to run a service reports that
	// it could not start it. It is advice, unless the service must follow another service.
	ProblemServiceStandbyNotReady ProblemCode = "service.standby-not-ready"
	// ProblemServiceStandbyDiffers means that a standby would run a database with other settings, files or
	// another version than the running server has. It is advice.
	ProblemServiceStandbyDiffers ProblemCode = "service.standby-differs"
	// ProblemServiceEditReverted means that a service did not start after an edit within the last
	// 10 minutes, so the cluster has restored its previous definition.
	ProblemServiceEditReverted ProblemCode = "service.edit-reverted"
	// ProblemServiceUnsafeOption means that an option of a database service can lose acknowledged
	// transactions in a failover.
	ProblemServiceUnsafeOption ProblemCode = "service.unsafe-option"
	// ProblemServiceResourceConflict means that two services use the same address or volume, so
	// only one of them can run.
	ProblemServiceResourceConflict ProblemCode = "service.resource-conflict"
	// ProblemServiceDegraded means that a node reports a condition of a service that is not a
	// failure but needs attention.
	ProblemServiceDegraded ProblemCode = "service.degraded"
	// ProblemServiceUnmanaged means that a resource of a service is running on a node outside the
	// cluster's control.
	ProblemServiceUnmanaged ProblemCode = "service.unmanaged"
	// ProblemServiceUnreachable means that the address of a running service no longer answers the
	// other nodes.
	ProblemServiceUnreachable ProblemCode = "service.unreachable"
	// ProblemClusterServicesLocked means that an operator has locked all services, so none will
	// start or fail over.
	ProblemClusterServicesLocked ProblemCode = "cluster.services-locked"
	// ProblemNodeStandby means that an operator has put a node in standby, so it runs no services.
	ProblemNodeStandby ProblemCode = "node.standby"
	// ProblemNodeEvacuated means that a running node accepts no services, because it is shutting
	// down or was evacuated.
	ProblemNodeEvacuated ProblemCode = "node.evacuated"
)

// These codes identify problems with NFS and SMB shares.
const (
	// ProblemShareFull means that less than 10% of a share's quota is free. The problem lasts until
	// 15% is free.
	ProblemShareFull ProblemCode = "share.full"
	// ProblemShareAllowNotEnforced means that NFS clients can exceed the allow list of a share below its
	// top directory, because the share is from release 0.3.0 or a file's permissions cannot be updated.
	ProblemShareAllowNotEnforced ProblemCode = "share.allow-not-enforced"
	// ProblemServiceSharesUnhealthy means that the health check of a NAS service cannot open some
	// of its shares.
	ProblemServiceSharesUnhealthy ProblemCode = "service.shares-unhealthy"
	// ProblemServiceSharePassword means that the node of a NAS service cannot decrypt the SMB
	// passwords of some users.
	ProblemServiceSharePassword ProblemCode = "service.share-password"
	// ProblemServiceSMBReadOnly means that SMB clients may only read the shares of a NAS service,
	// because they may have had files open when its volume was rolled back or replaced.
	ProblemServiceSMBReadOnly ProblemCode = "service.smb-read-only"
)

// These codes identify problems with iSNS.
const (
	// ProblemISNSClientConflict means that an iSNS client has registered a target name or a portal
	// that belongs to the cluster.
	ProblemISNSClientConflict ProblemCode = "isns-client.conflict"
	// ProblemNodeISNSListenFailed means that a storage node cannot listen on the iSNS port.
	ProblemNodeISNSListenFailed ProblemCode = "node.isns-listen-failed"
	// ProblemClusterISNSRegistrationFailed means that the cluster cannot register its targets with
	// the external iSNS server.
	ProblemClusterISNSRegistrationFailed ProblemCode = "cluster.isns-registration-failed"
)
