/* A stand-in for libnvidia-ml and libcuda. driver.py builds it, and writes the files that it reads at every call:
 * $CUDA_STAND_IN/N has the lines UUID, MiB, fault and name of card N. A process with a context locks N.busy. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { NVML_NOT_LOADED = 9, NVML_LOST = 15, CUDA_NO_MEMORY = 2, CUDA_NO_DEVICE = 100, UNKNOWN = 999 };

struct card { char uuid[64], fault[32], name[64]; unsigned long long mib; };

static int open_file(long index, const char *suffix, int flags) {
    char path[4096];
    const char *directory = getenv("CUDA_STAND_IN");
    if (!directory) return -1;
    snprintf(path, sizeof path, "%s/%ld%s", directory, index, suffix);
    return open(path, flags | O_CLOEXEC, 0644);
}

/* A card that does not exist has no memory. */
static struct card card_at(long index) {
    struct card card = {0};
    FILE *file = fdopen(open_file(index, "", O_RDONLY), "r");
    if (!file) return card;
    if (fscanf(file, "%63s %llu %31s %63[^\n]", card.uuid, &card.mib, card.fault, card.name) != 4) card.mib = 0;
    fclose(file);
    return card;
}

static int has(long index, const char *fault) { return !strcmp(card_at(index).fault, fault); }

static void hang_while(long index, const char *fault) {
    while (has(index, fault)) usleep(100000);
}

static int is_busy(long index) {
    struct flock lock = {.l_type = F_WRLCK};
    int file = open_file(index, ".busy", O_RDONLY);
    int is_locked = !fcntl(file, F_OFD_GETLK, &lock) && lock.l_type != F_UNLCK;
    close(file);
    return is_locked;
}

/* NVML. A handle is the card's index plus 1. The file 0.opened grows by a byte whenever NVML is opened. */

int nvmlInitWithFlags(unsigned flags) {
    int file = open_file(0, ".opened", O_WRONLY | O_APPEND | O_CREAT);
    dprintf(file, ".");
    close(file);
    return card_at(0).mib ? 0 : NVML_NOT_LOADED;
}

int nvmlShutdown(void) { return 0; }

const char *nvmlErrorString(int code) { return "Unknown Error"; }

int nvmlDeviceGetCount_v2(unsigned *count) {
    for (*count = 0; card_at(*count).mib; ++*count) hang_while(*count, "hang");
    return 0;
}

int nvmlDeviceGetHandleByIndex_v2(unsigned index, long *handle) {
    *handle = index + 1;
    return has(index, "lost") ? NVML_LOST : 0;
}

int nvmlDeviceGetName(long handle, char *text, unsigned size) {
    snprintf(text, size, "%s", has(handle - 1, "other") ? "Tesla T4" : card_at(handle - 1).name);
    return 0;
}

int nvmlDeviceGetUUID(long handle, char *text, unsigned size) {
    snprintf(text, size, "%s", card_at(handle - 1).uuid);
    return 0;
}

int nvmlDeviceGetMemoryInfo(long handle, unsigned long long total_free_used[3]) {
    unsigned long long total = card_at(handle - 1).mib << 20;
    int looks_full = has(handle - 1, "filled") || has(handle - 1, "miscounted");
    unsigned long long percent = looks_full ? 95 : is_busy(handle - 1) ? 75 : 2;
    total_free_used[0] = total;
    total_free_used[2] = total / 100 * percent;
    total_free_used[1] = total - total_free_used[2];
    return 0;
}

int nvmlDeviceGetUtilizationRates(long handle, unsigned gpu_memory[2]) {
    gpu_memory[0] = gpu_memory[1] = is_busy(handle - 1) ? 90 : 0;
    return 0;
}

/* CUDA. A process has one device: the first that CUDA_VISIBLE_DEVICES names by its UUID. */

static long own = -1;
static int is_shared;

int cuCtxSynchronize(void) {
    hang_while(own, "hang");
    return has(own, "lost") ? UNKNOWN : 0;
}

int cuInit(unsigned flags) {
    const char *visible = getenv("CUDA_VISIBLE_DEVICES");
    for (long index = 0; own < 0 && card_at(index).mib; index++)
        if (!visible || strstr(visible, card_at(index).uuid) == visible) own = index;
    if (own < 0) return CUDA_NO_DEVICE;
    hang_while(own, "cuda_hang");
    return has(own, "cuda") ? UNKNOWN : cuCtxSynchronize();
}

int cuGetErrorName(int code, const char **name) {
    *name = code == CUDA_NO_MEMORY ? "CUDA_ERROR_OUT_OF_MEMORY"
          : code == CUDA_NO_DEVICE ? "CUDA_ERROR_NO_DEVICE" : "CUDA_ERROR_UNKNOWN";
    return 0;
}

int cuDeviceGet(int *device, int ordinal) {
    *device = 0;
    return 0;
}

int cuDevicePrimaryCtxRetain(void **context, int device) {
    struct flock lock = {.l_type = F_RDLCK};
    *context = &own;
    is_shared = is_busy(own);
    return fcntl(open_file(own, ".busy", O_RDONLY), F_OFD_SETLK, &lock) ? UNKNOWN : 0;
}

int cuCtxSetCurrent(void *context) { return context == &own ? 0 : UNKNOWN; }

int cuMemAlloc_v2(void **address, size_t size) {
    static size_t taken;
    if (taken + size > card_at(own).mib << 20) return CUDA_NO_MEMORY;
    if (has(own, "filled") && size > 1 << 24) return CUDA_NO_MEMORY;
    if (is_shared && size > (card_at(own).mib << 20) / 4) return CUDA_NO_MEMORY;
    taken += size;
    /* Programs write only the start of a large piece, which the host may not have room for. */
    return (*address = malloc(size < 1 << 25 ? size : 1 << 25)) ? 0 : CUDA_NO_MEMORY;
}

int cuMemsetD8_v2(void *address, unsigned char value, size_t size) {
    memset(address, value ^ has(own, "corrupt"), size);
    return 0;
}

int cuMemcpyDtoH_v2(void *to, void *address, size_t size) {
    memcpy(to, address, size);
    return 0;
}
