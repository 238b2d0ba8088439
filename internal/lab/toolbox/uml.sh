# Usage: sh uml.sh SOURCE TOOLS
#
# Builds linux/vmlinux in the working directory, with the options in the file "options".
# SOURCE and TOOLS hold unpacked Debian packages.
set -eu
source=$1 tools=$2

export PATH="$tools/bin:$PATH" M4="$tools/bin/m4" BISON_PKGDATADIR="$tools/root/usr/share/bison"
export ARCH=um KCONFIG_ALLCONFIG="$PWD/options"
# Nobody reads the warnings, and looking for them takes time.
export KCFLAGS='-w -ftrack-macro-expansion=0 -pipe'

mkdir linux
cd linux
tar --strip-components=1 -xf "$source"/usr/src/linux-source-*.tar.xz

# Linux 6.12 reserves too little room for the registers of a CPU with AMX, and would not boot on one.
sed -i 's/HOST_FP_SIZE, 2696/HOST_FP_SIZE, 11008/' arch/x86/um/user-offsets.c

make -s allnoconfig
if grep '^CONFIG_' ../options | grep -vxFf .config; then
	echo "this version of Linux has ignored the options above; update uml.config"
	exit 1
fi
exec make -s -j"$(nproc)" vmlinux
