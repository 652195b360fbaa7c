# The code has been checked only for these; others may work.
ONLY_FOR_ARCHS =	aarch64 amd64

COMMENT =	distributed file system daemon

V =		0.5.0
DISTNAME =	dfsd-${V}

CATEGORIES =	sysutils

# ISC
PERMIT_PACKAGE =	Yes

WANTLIB +=	${MODCARGO_WANTLIB} m

# Nothing is published yet: "make -C etc dist" makes the distfile, which goes
# to ${DISTDIR}, and "make makesum" then makes distinfo.
SITES =
DISTFILES =	${DISTNAME}${EXTRACT_SUFX}

# No USE_NOBTCFI: the compilers of Rust and C both mark where indirect calls end.
MODULES =	devel/cargo
CONFIGURE_STYLE =	cargo
SEPARATE_BUILD =	Yes

# A thread that panics must end its process, in a package as well: half a
# daemon is worse than none.
MODCARGO_ENV +=	CARGO_PROFILE_RELEASE_PANIC=abort \
		DFSD_LIBEXECDIR=${TRUEPREFIX}/libexec/dfsd

# All of it comes from the distribution, rc.d script and login class too.
do-install:
	cd ${WRKSRC}/etc && ${SETENV} ${MAKE_ENV} ${MAKE_PROGRAM} install \
		SYSTEM=OpenBSD \
		BIN=${MODCARGO_TARGET_DIR}/release \
		STRIP=${INSTALL_STRIP} \
		DESTDIR=${WRKINST} \
		PREFIX=${TRUEPREFIX} \
		RCDIR=${RCDIR} \
		LOGINDIR=${TRUEPREFIX}/share/examples/login.conf.d

.include "crates.inc"

.include <bsd.port.mk>
