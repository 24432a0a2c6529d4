# An image with only the static program. Its context is the unpacked release archive, which includes this file:
#
#     cargo xtask dist
#     buildah build --tag leasehold target/dist/leasehold-*/
FROM scratch
COPY leasehold /usr/local/bin/leasehold
COPY LICENSE-APACHE LICENSE-MIT notices /usr/share/doc/leasehold/
ENV PATH=/usr/local/bin
# Numeric, so that Kubernetes can verify `runAsNonRoot`.
USER 65532:65532
ENTRYPOINT ["/usr/local/bin/leasehold"]
