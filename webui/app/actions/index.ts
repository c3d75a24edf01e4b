// Every action of the console. test/webactions compares each of them with its clusteradm command.

export * from "./action";
export * from "./backups";
export * from "./fencing";
export * from "./filesystems";
export * from "./hosts";
export * from "./nodes";
export * from "./notifications";
export * from "./problems";
export * from "./recovery";
export * from "./schedules";
export * from "./services";
export * from "./shares";
export * from "./snapshots";
export * from "./targets";
export * from "./users";
export * from "./volumes";
