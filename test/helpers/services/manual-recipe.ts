// The commands with which the guide of release 3.0 makes PostgreSQL a service. They need neither
// `shoal service allow` nor `--copy-from`.

/** Runs on each server. */
export const allowByHand = `systemctl stop postgresql@15-main
echo manual >/etc/postgresql/15/main/start.conf
systemctl daemon-reload
echo "listen_addresses = '*'" >/etc/postgresql/15/main/conf.d/listen.conf
echo 'host all all 10.0.0.0/24 scram-sha-256' >>/etc/postgresql/15/main/pg_hba.conf
mv /var/lib/postgresql /var/lib/postgresql.local
mkdir -p /var/lib/postgresql /etc/shoal
echo 'unit postgresql@15-main.service /var/lib/postgresql' >>/etc/shoal/services.allow`

/** Runs on the first server. */
export const createByHand = `shoal volume create db --size 256MiB
shoal mount db /mnt --mkfs ext4
cp -a /var/lib/postgresql.local/. /mnt
shoal umount /mnt
shoal service create db --unit postgresql@15-main.service --volume db:/var/lib/postgresql --address 10.0.0.50/24`
